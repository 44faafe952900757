//! Keeps keys and hash fields from expiring while an append-only file is replayed.
//!
//! The commands of such a file ran in the past. If `SET k 1 PXAT …` with an expiry time that has
//! since passed deleted the key, a later `PERSIST k` would lose it, and a later `INCR k` would
//! create it again without a TTL. All expiry times are therefore shifted into the far future during
//! the replay, and shifted back afterwards.

use bytes::Bytes;
use quorate_commands::protocol::parse::Frame;
use quorate_state::rdb::RdbValue;

/// The distance by which expiry times are shifted: a hundred years, in ms.
const SHIFT_MS: u64 = 100 * 365 * 24 * 3600 * 1000;
/// The latest expiry time that is shifted, in the year 3084. Later ones could exceed the range that
/// commands accept.
const SHIFTED_MS_MAX: u64 = 1 << 45;

/// Returns the expiry time to use during the replay.
pub(super) fn shift(expiry_time_ms: u64) -> u64 {
    if expiry_time_ms <= SHIFTED_MS_MAX { expiry_time_ms + SHIFT_MS } else { expiry_time_ms }
}

/// Returns the original of an expiry time, or `None` if it was not shifted.
pub(super) fn unshift(expiry_time_ms: u64) -> Option<u64> {
    expiry_time_ms.checked_sub(SHIFT_MS).filter(|original_ms| *original_ms <= SHIFTED_MS_MAX)
}

/// Shifts the expiry times of the fields of a hash. Returns whether it has any.
pub(super) fn shift_fields(value: &mut RdbValue) -> bool {
    let RdbValue::Collection(collection) = value else { return false };
    collection.shift_field_expiry_times(SHIFT_MS as i64);
    collection.field_expiry_time().is_some()
}

/// Shifts the expiry times in a command. Returns whether it sets expiry times of hash fields.
///
/// Redis and Valkey log a TTL as an absolute expiry time, with one of the commands below.
pub(super) fn shift_command(frame: &mut Frame) -> bool {
    let name = frame[0].to_ascii_lowercase();
    let position = |keyword: &str, from: usize| {
        (from..frame.len()).find(|&at| frame[at].eq_ignore_ascii_case(keyword.as_bytes()))
    };
    let after_option = |from: usize| position("pxat", from).or(position("exat", from)).map(|at| at + 1);

    // The index of the argument that holds the expiry time.
    let at = match &name[..] {
        b"pexpireat" | b"hpexpireat" => Some(2),
        b"set" => after_option(3),
        b"hsetex" | b"hgetex" => {
            after_option(2).filter(|&at| position("fields", 2).is_some_and(|fields| at < fields))
        }
        b"msetex" => number(frame, 1)
            .and_then(|keys| after_option((keys as usize).saturating_mul(2).saturating_add(2))),
        // 0 stands for no TTL.
        b"restore" => position("absttl", 4).map(|_| 2).filter(|&at| number(frame, at) != Some(0)),
        _ => None,
    };

    if let Some((at, expiry_time)) = at.and_then(|at| Some((at, number(frame, at)?))) {
        // The previous argument is an option only if `at > 2`. Argument 1 is a key, which could be
        // named `exat`.
        let unit_ms = if at > 2 && frame[at - 1].eq_ignore_ascii_case(b"exat") { 1000 } else { 1 };
        frame[at] = (shift(expiry_time.saturating_mul(unit_ms)) / unit_ms).to_string().into();
    }

    match &name[..] {
        b"hpexpireat" | b"hsetex" | b"hgetex" => at.is_some(),
        b"restore" => frame.get_mut(3).is_some_and(shift_payload),
        _ => false,
    }
}

/// Shifts the expiry times of the hash fields in a `RESTORE` payload. Returns whether it has any.
fn shift_payload(payload: &mut Bytes) -> bool {
    // `RESTORE` itself reports an invalid payload.
    let Ok(mut value) = RdbValue::load_for_import(payload) else { return false };
    let has_expiry_times = shift_fields(&mut value);
    if has_expiry_times {
        *payload = value.dump().into();
    }
    has_expiry_times
}

fn number(frame: &Frame, at: usize) -> Option<u64> {
    std::str::from_utf8(frame.get(at)?).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_expiry_times_are_moved() {
        // `@` marks the expiry time, which is 7. The other sevens, and the keys and values named `pxat`,
        // must stay unchanged.
        for command in [
            "PEXPIREAT 7 @",
            "SET pxat pxat PXAT @",
            "SET k pxat",
            "MSETEX 2 a pxat 7 7 PXAT @",
            "HPEXPIREAT k @ FIELDS 1 7",
            "HSETEX k PXAT @ FIELDS 1 f 7",
            "HSETEX k FIELDS 1 pxat 7",
            "RESTORE k @ payload ABSTTL",
            "RESTORE k 0 payload ABSTTL",
            "RESTORE k 7 payload",
        ] {
            let frame = |expiry_time_ms: u64| -> Frame {
                command.split(' ').map(|word| word.replace('@', &expiry_time_ms.to_string()).into()).collect()
            };
            let mut shifted = frame(7);
            shift_command(&mut shifted);
            assert_eq!(shifted, frame(shift(7)), "{command}");
        }
        let mut in_seconds: Frame = ["MSETEX", "1", "k", "v", "EXAT", "7"].map(Into::into).to_vec();
        shift_command(&mut in_seconds);
        assert_eq!(number(&in_seconds, 5), Some(shift(7000) / 1000));
        assert_eq!([shift(7), 7, shift(u64::MAX)].map(unshift), [Some(7), None, None]);
    }
}
