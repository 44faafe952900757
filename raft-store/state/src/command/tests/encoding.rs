//! Encoding tests for commands, batches and replies: round trips and malformed input. The module `recording`
//! detects changes of the formats.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_primitives::codec::put_value;
use quorate_primitives::limits::{BATCH_BYTES_TARGET, BATCH_COMMANDS_MAX, KEY_BYTES_MAX};
use quorate_primitives::slot::SLOTS;
use quorate_primitives::time::{GroupTime, UnixTime};
use serde::Serialize;

use super::*;
use crate::map::{JITTER_PERCENT_MAX, SlotSet, lookup, put_lookup};

#[test]
fn batch_is_full_by_count_or_bytes() {
    let mut builder = BatchBuilder::new();
    assert!(builder.is_empty() && !builder.is_full());
    for _ in 0..BATCH_COMMANDS_MAX {
        builder.push(&delete(Condition::None));
    }
    assert!(builder.is_full());
    assert_eq!(builder.finish(GroupTime::from_ms(1), UnixTime::from_ms(2)).len(), BATCH_COMMANDS_MAX);
    assert!(builder.is_empty() && !builder.is_full(), "finish resets the builder");
    builder.push(&set(&"x".repeat(BATCH_BYTES_TARGET)));
    assert!(builder.is_full());
}

/// Returns whether a command with this tag and these fields is decoded.
fn decodes(tag: u8, fields: impl Serialize) -> bool {
    let mut out = vec![tag];
    put_value(&mut out, &fields);
    decode_commands(out.into(), 1).is_ok()
}

#[test]
fn derived_decoders_validate_their_fields() {
    // An encoded key begins with the two bytes of its namespace.
    let key = |len: usize| decodes(Delete::TAG, (vec![0_u8; 2 + len], Condition::None));
    assert!(key(0) && key(KEY_BYTES_MAX));
    assert!(!key(KEY_BYTES_MAX + 1));

    let slot_set = |words: u16| decodes(AssignSlots::TAG, (1_u64, vec![1_u64; words.into()]));
    assert!(slot_set(SLOTS / 64) && !slot_set(SLOTS / 64 + 1));

    // A position has the slot in its upper 32 bits.
    let position = |slot: u16| decodes(Evict::TAG, vec![(u64::from(slot) << 32, 1_u64)]);
    assert!(position(SLOTS - 1) && !position(SLOTS));

    let removed = |slot: u16| {
        let keys: Vec<Key> = Vec::new();
        decodes(
            AcquireSlots::TAG,
            (TxnId(1), 1_u64, 1_u32, SlotSet::all(), 1_u64, vec![(slot, 1_u64)], [0_u64; 2], keys),
        )
    };
    assert!(removed(SLOTS - 1) && !removed(SLOTS));

    let jitter = |percent: u8| {
        let policies = vec![(0_u16, None::<u64>, None::<u64>, percent)];
        decodes(SetNamespaces::TAG, (crate::map::NamespaceEpochs::initial(), policies, ""))
    };
    assert!(jitter(JITTER_PERCENT_MAX) && !jitter(JITTER_PERCENT_MAX + 1));

    assert!(!decodes(Forget::TAG, u64::MAX), "the count exceeds the input");
}

/// This limits the recursion depth of decoding and applying to one level.
#[test]
fn transaction_nests_only_key_commands() {
    let nesting = |command: Command| {
        let txn = Command::Txn(Txn::new(vec![], vec![command]));
        decode_commands(encode_commands(&[txn]), 1)
    };
    assert!(nesting(delete(Condition::None)).is_ok());
    let slots = [0u16].into_iter().collect();
    for command in [
        Command::Txn(Txn::new(vec![], vec![])),
        Command::Flush(Flush::all_slots(None)),
        Command::AssignSlots(AssignSlots { epoch: 1, slots }),
    ] {
        assert!(matches!(nesting(command), Err(DecodeError::Unknown { what: "command", .. })));
    }

    // A `Reply::Many` (tag 4) that contains another one.
    let nested = Bytes::from_static(b"\x04\x01\x04\0");
    assert!(matches!(reply(&mut Decoder::new(nested)), Err(DecodeError::Unknown { what: "reply", .. })));
}

#[test]
fn malformed_header_or_batch_is_rejected() {
    let good = arbitrary::packed(2, 3, &[delete(Condition::None)]);
    let changed = |at: usize, to: u8| {
        let mut bytes = good.as_bytes().to_vec();
        bytes[at] = to;
        CommandBatch::from_bytes(bytes.into())
    };

    // Byte 0 is the format version, the number of commands begins at byte 17, and the header has 21 bytes.
    assert!(matches!(changed(0, 3), Err(DecodeError::Unknown { .. })));
    assert_eq!(changed(17, 200), Err(DecodeError::Invalid("number of commands")));
    assert!(CommandBatch::from_bytes(good.as_bytes().slice(..20)).is_err());

    let mut builder = BatchBuilder::new();
    let batch = encode_commands(&[delete(Condition::None)]);
    assert!(builder.push_received(&batch, 2).is_err());

    // Neither batch is valid: the first has one command instead of two, and the second is the lone byte 99.
    assert!(builder.push_received(&Bytes::from_static(&[99]), 1).is_err());
    assert!(
        builder.is_empty() && builder.finish(GroupTime::from_ms(1), UnixTime::from_ms(1)).is_empty(),
        "a rejected batch must add nothing"
    );
}

proptest! {
    #![proptest_config(arbitrary::cases(256))]

    #[test]
    fn commands_round_trip_through_batching_and_forwarding(first in arbitrary::commands(), second in arbitrary::commands()) {
        let encoded = encode_commands(&second);
        prop_assert_eq!(&decode_commands(encoded.clone(), second.len()).unwrap(), &second);
        let mut builder = BatchBuilder::new();
        for command in first.iter() { builder.push(command); }
        builder.push_received(&encoded, second.len() as u32).unwrap();
        let entry = CommandBatch::from_bytes(builder.finish(GroupTime::from_ms(5), UnixTime::from_ms(6)).as_bytes().clone()).unwrap();
        let read: Vec<Command> = entry.commands().collect::<Result<_, _>>().unwrap();
        prop_assert_eq!((entry.len(), entry.is_empty()), (read.len(), read.is_empty()));
        prop_assert_eq!(read, [first, second].concat());
    }

    #[test]
    fn replies_round_trip(expected in arbitrary::replies()) {
        let mut out = Vec::new();
        put_replies(&mut out, &expected);
        let mut input = Decoder::new(out.into());
        prop_assert_eq!(replies(&mut input).unwrap(), expected);
        prop_assert_eq!(input.finish(), Ok(()));
    }

    #[test]
    fn lookups_round_trip(expected in arbitrary::lookup()) {
        let mut out = Vec::new();
        put_lookup(&mut out, &expected);
        let mut input = Decoder::new(out.into());
        prop_assert_eq!(lookup(&mut input).unwrap(), expected);
        prop_assert_eq!(input.finish(), Ok(()));
    }

    #[test]
    fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..100), count in 0..5usize) {
        let bytes = Bytes::from(bytes);
        let _ = decode_commands(bytes.clone(), count);
        let _ = replies(&mut Decoder::new(bytes.clone()));
        let _ = lookup(&mut Decoder::new(bytes.clone()));
        let mut framed = vec![1; 17]; // The format version and the two clocks.
        framed.extend_from_slice(&(count as u32).to_le_bytes());
        framed.extend_from_slice(&bytes);
        if let Ok(entry) = CommandBatch::from_bytes(framed.into()) {
            let mut map = TtlMap::owning_all();
            let _ = map.apply(&entry);
            prop_assert_eq!(map.validate(), Ok(()));
        }
    }

    /// Every truncation of a valid batch is an error, never a shorter batch.
    #[test]
    fn truncated_batch_is_rejected(commands in arbitrary::commands(), at in any::<prop::sample::Index>()) {
        let encoded = encode_commands(&commands);
        if !encoded.is_empty() {
            let truncated = encoded.slice(..at.index(encoded.len()));
            prop_assert!(decode_commands(truncated, commands.len()).is_err());
        }
    }
}
