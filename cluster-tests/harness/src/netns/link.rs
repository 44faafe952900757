//! The model of one direction of a link: decides whether a packet is delivered, and when. Performs no I/O.

use std::fmt;
use std::time::Duration;

use rand::RngExt;

/// The longest time that a packet may queue on a rate-limited link before it is dropped, as in a router.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(400);
/// The largest packet that may bypass the queue of a rate-limited link, in bytes.
const SMALL_PACKET_BYTES: usize = 300;
/// The extra delay of a reordered packet.
const REORDER_DELAY: Duration = Duration::from_millis(30);

/// Whether a link passes packets. Ordered by severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Cut {
    /// Packets pass.
    #[default]
    Open,
    /// Every TCP segment is dropped and triggers a reset, as if the other side had forgotten its connections.
    Reset,
    /// Packets are dropped silently.
    Silent,
}

/// The conditions of a link. The default is a perfect link.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Conditions {
    /// Whether the link passes packets.
    pub cut: Cut,
    /// A TCP port to which a firewall drops all packets. Connections in the other direction still work.
    pub blocked_port: Option<u16>,
    /// The client's port of one TCP connection, all of whose packets are dropped, as by a firewall that has
    /// lost its state.
    pub forgotten_port: Option<u16>,
    /// The size above which packets are dropped silently, as with a wrong MTU; `None` if all sizes pass.
    pub packet_bytes_max: Option<usize>,
    /// The base delay of every packet.
    pub delay: Duration,
    /// The maximum additional random delay. It can reorder packets.
    pub jitter: Duration,
    /// The probability that a packet is lost.
    pub loss: f64,
    /// The probability that a packet is duplicated.
    pub duplicate: f64,
    /// The probability that a packet is delayed behind later ones.
    pub reorder: f64,
    /// The bandwidth in bytes per second; `None` if unlimited.
    pub bytes_per_s: Option<u64>,
    /// Whether small packets bypass the queue of `bytes_per_s`, as in a router that favours interactive
    /// traffic.
    pub favours_small_packets: bool,
}

impl Conditions {
    /// Returns the conditions of a link that is perfect except for `cut`.
    pub fn cut(cut: Cut) -> Self {
        Self { cut, ..Self::default() }
    }

    /// Combines two sets of conditions, taking the worse of each value. Of two blocked or two forgotten
    /// ports, only the higher one is kept.
    pub fn and(self, other: Self) -> Self {
        Self {
            cut: self.cut.max(other.cut),
            blocked_port: self.blocked_port.max(other.blocked_port),
            forgotten_port: self.forgotten_port.max(other.forgotten_port),
            packet_bytes_max: self.packet_bytes_max.into_iter().chain(other.packet_bytes_max).min(),
            delay: self.delay.max(other.delay),
            jitter: self.jitter.max(other.jitter),
            loss: self.loss.max(other.loss),
            duplicate: self.duplicate.max(other.duplicate),
            reorder: self.reorder.max(other.reorder),
            bytes_per_s: self.bytes_per_s.into_iter().chain(other.bytes_per_s).min(),
            // If either link favours small packets, so does the result. The nodes' small probes then do not
            // reveal the lack of bandwidth, which is the harder case.
            favours_small_packets: self.favours_small_packets || other.favours_small_packets,
        }
    }

    /// Decides whether and when a packet is delivered. `now` is any monotonic clock, and `flow` is this
    /// link's state.
    pub fn pass(&self, flow: &mut Flow, now: Duration, bytes: usize, random: &mut impl RngExt) -> Delivery {
        match self.cut {
            Cut::Open => {}
            Cut::Reset => return Delivery::Refused,
            Cut::Silent => return Delivery::Lost,
        }
        if self.packet_bytes_max.is_some_and(|max| bytes > max) || random.random_bool(self.loss) {
            return Delivery::Lost;
        }
        let Some(queued) = self.queue(flow, now, bytes) else { return Delivery::Lost };
        let after = queued + self.travel(random);
        let again = random.random_bool(self.duplicate).then(|| queued + self.travel(random));
        Delivery::Passes { after, again }
    }

    /// Returns the packet's queueing and transmission delay on a rate-limited link, or `None` if the queue is
    /// full.
    fn queue(&self, flow: &mut Flow, now: Duration, bytes: usize) -> Option<Duration> {
        let Some(rate) = self.bytes_per_s else { return Some(Duration::ZERO) };
        if self.favours_small_packets && bytes <= SMALL_PACKET_BYTES {
            return Some(Duration::ZERO);
        }

        let wait = flow.free_at.saturating_sub(now);
        if wait > QUEUE_TIME_MAX {
            return None;
        }
        let takes = Duration::from_nanos(bytes as u64 * 1_000_000_000 / rate.max(1));
        flow.free_at = now + wait + takes;
        Some(wait + takes)
    }

    fn travel(&self, random: &mut impl RngExt) -> Duration {
        let reorder_delay = if random.random_bool(self.reorder) { REORDER_DELAY } else { Duration::ZERO };
        self.delay + self.jitter.mul_f64(random.random::<f64>()) + reorder_delay
    }
}

impl fmt::Display for Conditions {
    /// Briefly describes the link's faults.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        match self.cut {
            Cut::Open => {}
            Cut::Reset => parts.push("reset".to_owned()),
            Cut::Silent => parts.push("cut".to_owned()),
        }
        parts.extend(self.blocked_port.map(|port| format!("port {port} blocked")));
        parts.extend(self.forgotten_port.map(|port| format!("connection from port {port} forgotten")));
        parts.extend(self.packet_bytes_max.map(|max| format!("packets above {max} B lost")));
        if !(self.delay + self.jitter).is_zero() {
            parts.push(format!("{} ms + up to {}", self.delay.as_millis(), self.jitter.as_millis()));
        }
        let shares = [(self.loss, "lost"), (self.duplicate, "twice"), (self.reorder, "overtaken")];
        let shares = shares.into_iter().filter(|(share, _)| *share > 0.0);
        parts.extend(shares.map(|(share, what)| format!("{:.0} % {what}", share * 100.0)));
        parts.extend(self.bytes_per_s.map(|rate| format!("{rate} B/s")));
        parts.extend(self.favours_small_packets.then(|| "small packets first".to_owned()));
        f.write_str(&parts.join(", "))
    }
}

/// The queue state of a link.
#[derive(Debug, Clone, Copy, Default)]
pub struct Flow {
    /// When a rate-limited link will have sent all queued packets.
    free_at: Duration,
}

/// The delivery decision for a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// The packet is delivered, possibly twice.
    Passes {
        /// The delay until delivery.
        after: Duration,
        /// The delay until a duplicate is delivered, if any.
        again: Option<Duration>,
    },
    /// The packet is dropped.
    Lost,
    /// The packet is dropped, and its sender gets a TCP reset.
    Refused,
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns what happens to `count` packets of 1,000 bytes that are all sent at the same moment.
    fn fates(conditions: Conditions, count: usize) -> Vec<Delivery> {
        let mut flow = Flow::default();
        let mut random = StdRng::seed_from_u64(1);
        (0..count).map(|_| conditions.pass(&mut flow, SECOND, 1000, &mut random)).collect()
    }

    #[test]
    fn perfect_link_delivers_immediately() {
        let at_once = Delivery::Passes { after: Duration::ZERO, again: None };
        assert!(fates(Conditions::default(), 100).iter().all(|fate| *fate == at_once));
    }

    #[test]
    fn loss_and_duplication_match_probabilities() {
        let lossy = Conditions { loss: 0.25, duplicate: 0.5, ..Conditions::default() };
        let all = fates(lossy, 10_000);
        let lost = all.iter().filter(|fate| **fate == Delivery::Lost).count();
        let twice = all.iter().filter(|fate| matches!(fate, Delivery::Passes { again: Some(_), .. })).count();
        assert!((2_300..2_700).contains(&lost), "{lost}");
        assert!((3_500..4_000).contains(&twice), "{twice}");
    }

    #[test]
    fn delays_stay_in_range_and_some_packets_are_reordered() {
        let delay = Duration::from_millis(5);
        let jitter = Duration::from_millis(3);
        let slow = Conditions { delay, jitter, reorder: 0.1, ..Conditions::default() };
        let mut overtaken = 0;
        for fate in fates(slow, 1000) {
            let Delivery::Passes { after, .. } = fate else { panic!("{fate:?}") };
            assert!(after >= delay && after <= delay + jitter + REORDER_DELAY);
            overtaken += usize::from(after >= delay + REORDER_DELAY);
        }
        assert!((50..150).contains(&overtaken), "{overtaken}");
    }

    /// Each packet occupies the link for 100 ms, and a packet may queue for at most 400 ms.
    #[test]
    fn rate_limited_link_queues_then_drops() {
        let narrow = Conditions { bytes_per_s: Some(10_000), ..Conditions::default() };
        let all = fates(narrow, 8);
        for (at, fate) in all.iter().take(5).enumerate() {
            let after = Duration::from_millis(100) * (at as u32 + 1);
            assert_eq!(*fate, Delivery::Passes { after, again: None });
        }
        assert_eq!(all[7], Delivery::Lost);
    }

    #[test]
    fn small_packets_pass_where_large_ones_are_lost() {
        let wrong_mtu = Conditions { packet_bytes_max: Some(999), ..Conditions::default() };
        let full_queue =
            Conditions { bytes_per_s: Some(10), favours_small_packets: true, ..Conditions::default() };
        for conditions in [wrong_mtu, full_queue] {
            // The link is busy for another second, which is longer than a packet may queue.
            let mut flow = Flow { free_at: 2 * SECOND };
            let mut random = StdRng::seed_from_u64(1);
            let fates = [1000, 100].map(|bytes| conditions.pass(&mut flow, SECOND, bytes, &mut random));
            assert_eq!(fates, [Delivery::Lost, Delivery::Passes { after: Duration::ZERO, again: None }]);
        }
    }

    #[test]
    fn display_lists_faults() {
        let jitter = Duration::from_millis(3);
        let bad = Conditions { jitter, loss: 0.05, bytes_per_s: Some(9), ..Conditions::cut(Cut::Reset) };
        assert_eq!(bad.to_string(), "reset, 0 ms + up to 3, 5 % lost, 9 B/s");
        assert_eq!(Conditions::default().to_string(), "");
    }

    #[test]
    fn combining_takes_the_worse_conditions() {
        let one = Conditions { loss: 0.5, bytes_per_s: Some(7), ..Conditions::cut(Cut::Reset) };
        let two = Conditions { delay: SECOND, bytes_per_s: Some(9), ..Conditions::cut(Cut::Silent) };
        let both = one.and(two);
        assert_eq!((both.cut, both.loss, both.delay, both.bytes_per_s), (Cut::Silent, 0.5, SECOND, Some(7)));
        assert_eq!(both, two.and(one));
        assert_eq!(fates(both, 1), [Delivery::Lost]);
        assert_eq!(fates(one, 1), [Delivery::Refused]);
    }
}
