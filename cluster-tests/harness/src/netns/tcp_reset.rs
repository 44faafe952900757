//! Forges the TCP reset with which a host responds to a segment of an unknown connection (RFC 9293, section
//! 3.10.7.1).

const IP_HEADER: usize = 20;
const TCP_HEADER: usize = 20;
const PROTOCOL_TCP: u8 = 6;
const FLAG_FIN: u8 = 0x01;
const FLAG_SYN: u8 = 0x02;
const FLAG_RST: u8 = 0x04;
const FLAG_ACK: u8 = 0x10;
const TIME_TO_LIVE: u8 = 64;

/// Returns the source and destination ports of an IPv4 packet, or `None` if it is not a TCP segment.
pub(super) fn ports(packet: &[u8]) -> Option<(u16, u16)> {
    let (_, tcp) = split(packet)?;
    Some((u16::from_be_bytes([tcp[0], tcp[1]]), u16::from_be_bytes([tcp[2], tcp[3]])))
}

/// Builds the reset for an IPv4 packet. Returns `None` if the packet is not a TCP segment, or is itself a
/// reset.
pub(super) fn reset_for(packet: &[u8]) -> Option<Vec<u8>> {
    let (ip, tcp) = split(packet)?;

    // The TCP header has the ports at 0 and 2, the sequence number at 4, the acknowledgement number at 8,
    // its own length in 32-bit words in the high half of byte 12, the flags at 13 and the checksum at 16.
    let flags = tcp[13];
    if flags & FLAG_RST != 0 {
        return None;
    }
    let header = usize::from(tcp[12] >> 4) * 4;

    // SYN and FIN each take one sequence number.
    let counted = u32::from(flags & FLAG_SYN != 0) + u32::from(flags & FLAG_FIN != 0);
    let length = (tcp.len().checked_sub(header)?) as u32 + counted;
    let acknowledged = u32::from_be_bytes(tcp[8..12].try_into().ok()?);
    let after = u32::from_be_bytes(tcp[4..8].try_into().ok()?).wrapping_add(length);
    let (sequence, acknowledge, flags) =
        if flags & FLAG_ACK != 0 { (acknowledged, 0, FLAG_RST) } else { (0, after, FLAG_RST | FLAG_ACK) };

    let mut reset = vec![0; IP_HEADER + TCP_HEADER];

    // The IP header has version 4 and a length of 5 words in byte 0, the total length at 2, the checksum at
    // 10, and the source and destination addresses at 12 and 16.
    reset[0] = 0x45;
    reset[2..4].copy_from_slice(&((IP_HEADER + TCP_HEADER) as u16).to_be_bytes());
    reset[8] = TIME_TO_LIVE;
    reset[9] = PROTOCOL_TCP;
    reset[12..16].copy_from_slice(&ip[16..20]);
    reset[16..20].copy_from_slice(&ip[12..16]);
    let checked = checksum(&reset[..IP_HEADER], 0);
    reset[10..12].copy_from_slice(&checked.to_be_bytes());

    // The TCP header begins at byte 20. Like the addresses, the ports are swapped.
    reset[20..22].copy_from_slice(&tcp[2..4]);
    reset[22..24].copy_from_slice(&tcp[0..2]);
    reset[24..28].copy_from_slice(&sequence.to_be_bytes());
    reset[28..32].copy_from_slice(&acknowledge.to_be_bytes());
    reset[32] = ((TCP_HEADER / 4) << 4) as u8;
    reset[33] = flags;
    let checked = tcp_checksum(&reset);
    reset[36..38].copy_from_slice(&checked.to_be_bytes());
    Some(reset)
}

/// IP header and TCP segment of an IPv4 packet.
fn split(packet: &[u8]) -> Option<(&[u8], &[u8])> {
    let header = usize::from(packet.first()? & 0x0f) * 4;
    let is_complete = packet.first()? >> 4 == 4 && packet.len() >= header + TCP_HEADER && header >= IP_HEADER;
    (is_complete && packet[9] == PROTOCOL_TCP).then(|| packet.split_at(header))
}

/// Computes the checksum of a TCP segment, including its pseudo header. The IPv4 header must have no options.
fn tcp_checksum(packet: &[u8]) -> u16 {
    let segment = &packet[IP_HEADER..];
    let pseudo = u32::from(PROTOCOL_TCP) + segment.len() as u32 + sum(&packet[12..20]);
    checksum(segment, pseudo)
}

/// The Internet checksum (RFC 1071) of `bytes`, with `start` added to their sum.
fn checksum(bytes: &[u8], start: u32) -> u16 {
    let mut total = start + sum(bytes);
    while total > 0xffff {
        total = (total & 0xffff) + (total >> 16);
    }
    !(total as u16)
}

fn sum(bytes: &[u8]) -> u32 {
    let word = |pair: &[u8]| u32::from(pair[0]) << 8 | u32::from(pair.get(1).copied().unwrap_or(0));
    bytes.chunks(2).map(word).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A segment of 10.0.0.1:258 to 10.0.0.2:772 with sequence number 7, acknowledgement number 9 and three
    /// bytes of data. In a packet, bytes 12..20 are the addresses, 20..24 the ports, 24..28 the sequence
    /// number and 28..32 the acknowledgement number. Byte 33 has the flags.
    fn segment(flags: u8) -> Vec<u8> {
        let mut packet = vec![0x45, 0, 0, 43, 0, 0, 0, 0, 64, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2];
        packet.extend([1, 2, 3, 4, 0, 0, 0, 7, 0, 0, 0, 9, 0x50, flags, 0, 0, 0, 0, 0, 0, b'a', b'b', b'c']);
        packet
    }

    #[test]
    fn reset_uses_expected_sequence_number() {
        let reset = reset_for(&segment(FLAG_ACK)).unwrap();
        assert_eq!(reset[12..20], [10, 0, 0, 2, 10, 0, 0, 1]);
        assert_eq!(reset[20..24], [3, 4, 1, 2]);
        assert_eq!((&reset[24..28], reset[33]), (&[0, 0, 0, 9][..], FLAG_RST));
    }

    #[test]
    fn reset_acknowledges_segment_without_ack() {
        let reset = reset_for(&segment(FLAG_SYN)).unwrap();

        // The SYN and the three bytes of data follow sequence number 7, so the next number is 11.
        assert_eq!((&reset[28..32], reset[33]), (&[0, 0, 0, 11][..], FLAG_RST | FLAG_ACK));
    }

    #[test]
    fn checksums_add_up() {
        let reset = reset_for(&segment(FLAG_ACK)).unwrap();
        assert_eq!(checksum(&reset[..IP_HEADER], 0), 0);
        assert_eq!(tcp_checksum(&reset), 0);
    }

    #[test]
    fn resets_and_non_tcp_packets_get_no_reset() {
        assert_eq!(reset_for(&segment(FLAG_RST)), None);
        assert_eq!(reset_for(&segment(FLAG_ACK)[..30]), None);
        assert_eq!(reset_for(&[]), None);
        let mut other = segment(FLAG_ACK);

        // Byte 9 is the IP protocol, and 17 is UDP.
        other[9] = 17;
        assert_eq!(reset_for(&other), None);
    }
}
