//! Tests of the bit field, bitwise and HyperLogLog commands.

use quorate_primitives::limits::COMMAND_WORK_BYTES_MAX;

use super::*;
use crate::hyperloglog::REGISTERS;

fn pf_add(elements: &[&'static str]) -> Command {
    let elements: Vec<Bytes> = elements.iter().map(|element| Bytes::from(*element)).collect();
    Command::PfAdd(PfAdd::new(k(), &elements, u64::MAX))
}

fn set_field(offset: u32, bits: u8, number: i64) -> Command {
    let ops = vec![FieldOp::Set(BitField { offset, bits, is_signed: false }, number, Overflow::Wrap)];
    Command::EditBitFields(EditBitFields { key: k(), ops, len_max: u64::MAX })
}

#[test]
fn pf_add_keeps_the_expiry_time_and_writes_only_if_a_register_changes() {
    let mut fixture = Fixture::new();
    assert!(fixture.written(pf_add(&[])).created);
    let expiry_time = fixture.written(touch(5_000, Condition::None)).expiry_time;
    let written = fixture.written(pf_add(&["a", "b"]));
    assert_eq!(written.expiry_time, expiry_time);
    assert_eq!(fixture.run(pf_add(&["b", "a"])), Reply::Length(written.len));
    assert_eq!(fixture.entry().version, written.version);
}

#[test]
fn bit_fields_are_validated_and_written_only_if_they_change() {
    let mut fixture = Fixture::new();

    // An unsigned field has 1 to 63 bits.
    for bits in [0, 64, 255] {
        assert!(matches!(fixture.rejected(set_field(0, bits, 1)), Rejection::InvalidArgument(_)));
    }
    assert_eq!(fixture.rejected(set_field(u32::MAX, 63, 1)), Rejection::TooLarge);
    for (offset, number, version) in [(0, 0, 1), (0, 0, 1), (0, 7, 2), (8, 0, 3)] {
        fixture.run(set_field(offset, 8, number));
        assert_eq!(fixture.entry().version, version);
    }
    assert_eq!(fixture.entry().value, [7, 0][..]);
}

#[test]
fn large_string_is_edited_in_place_unless_it_is_shared() {
    let mut fixture = Fixture::new();
    fixture.run(set(&"x".repeat(4096)));
    fixture.run(append(b"a", Content::Octets));
    let address = fixture.entry().value.as_ptr();
    let set_range = Command::SetRange(SetRange { key: k(), offset: 1, value: "r".into(), len_max: u64::MAX });
    for command in [
        append(b"b", Content::Octets),
        Command::SetBit(SetBit { key: k(), offset: 7, bit: true, len_max: u64::MAX }),
        set_field(16, 8, 0),
    ] {
        fixture.run(command);
        assert_eq!(fixture.entry().value.as_ptr(), address);
    }

    // The entry and the frozen view share the string, so the next edit must copy it. The earlier edits made
    // its first byte `y` and its third zero.
    let shared = fixture.entry();
    let frozen = fixture.0.frozen_view();
    fixture.run(set_range);
    assert!(shared.value.starts_with(b"yx\0x") && shared.value.ends_with(b"xab"));
    assert!(fixture.entry().value.starts_with(b"yr\0x"));
    assert!(matches!(frozen.get(&k()), Lookup::Hit(entry) if entry == shared));
}

#[test]
fn commands_with_too_much_source_data_are_too_costly_for_the_log() {
    let to = || Key::new(0, b"to").unwrap();
    let len_max = u64::MAX;
    let mut fixture = Fixture::new();
    fixture.run(pf_add(&["a"]));
    let merge = |count| Command::PfMerge(PfMerge { to: to(), from: vec![k(); count], len_max });
    assert_eq!(fixture.rejected(merge(COMMAND_WORK_BYTES_MAX / REGISTERS + 1)), Rejection::TooCostly);
    assert_eq!(fixture.written(merge(2)).len, fixture.entry().len);
    fixture.run(set(&"x".repeat(COMMAND_WORK_BYTES_MAX / 8)));
    let or = |count| {
        Command::BitOp(BitOp { operator: BitOperator::Or, to: to(), from: vec![k(); count], len_max })
    };
    assert_eq!(fixture.rejected(or(9)), Rejection::TooCostly);
    assert_eq!(fixture.written(or(2)).len, fixture.entry().len);
}
