//! Tests of in-place record updates within a page.

use super::*;

/// Returns a page with these records and some spare bytes. A page stores only the upper 16 bits of each
/// hash, hence the shift.
fn page<const N: usize>(records: &[&[u8]; N]) -> RecordPage {
    let pieces: [_; N] = std::array::from_fn(|at| Piece::Single((at as KeyHash) << 16, records[at]));
    RecordPage::grown(&pieces, Some(1))
}

fn records(page: &RecordPage) -> Vec<&[u8]> {
    (0..page.count()).map(|at| page.bytes_of(at)).collect()
}

fn spare(page: &RecordPage) -> usize {
    page.len() - page.start(page.count())
}

#[test]
fn record_grows_and_shrinks_in_place() {
    for at in 0..3 {
        let mut expected = [b"first".to_vec(), b"second one".to_vec(), b"third".to_vec()];
        let mut page = page(&expected.each_ref().map(|record| &record[..]));
        let address = page.0.as_ptr();
        let capacity = expected[at].len() + spare(&page);
        for len in [capacity, 1, capacity - 1, expected[at].len()] {
            expected[at] = vec![len as u8; len];
            assert!(page.overwrite(at, &expected[at]), "{len} bytes at {at}");
            assert_eq!(records(&page), expected);
            assert_eq!(page.0.as_ptr(), address);
        }
    }
}

#[test]
fn failed_overwrite_changes_nothing() {
    let expected: [&[u8]; 2] = [&[7; 100], b"second"];
    let mut page = page(&expected);
    let capacity = spare(&page);
    assert!((SPARE_BYTES..SPARE_BYTES + ALLOCATED_BYTES_STEP).contains(&capacity));
    assert!(!page.overwrite(0, &vec![8; 100 + capacity + 1]), "it is too long");
    assert!(!page.overwrite(0, &vec![8; 100 - (SPARE_BYTES_MAX - capacity) - 1]), "too much would be spare");
    let shared = page.clone();
    assert!(!page.overwrite(1, b"SECOND") && !page.overwrite(1, b"longer"), "the page is shared");
    drop(shared);
    assert_eq!(records(&page), expected);
    assert!(page.overwrite(0, &vec![8; 100 - (SPARE_BYTES_MAX - capacity)]));
    assert_eq!(spare(&page), SPARE_BYTES_MAX);
}

#[test]
fn page_uses_entire_allocation() {
    for len in 1..40 {
        let page = RecordPage::of(&[Piece::Single(0, &vec![1; len])]);
        assert!(spare(&page) < ALLOCATED_BYTES_STEP);
        assert_eq!((page.len() + ALLOCATION_HEAD_BYTES) % ALLOCATED_BYTES_STEP, 0);
    }
}

#[test]
fn only_small_growth_reserves_spare_bytes() {
    for (by, has_spare) in
        [(None, false), (Some(1), true), (Some(SPARE_BYTES), true), (Some(SPARE_BYTES + 1), false)]
    {
        let page = RecordPage::grown(&[Piece::Single(0, &[1; 50])], by);
        assert_eq!(spare(&page) >= SPARE_BYTES, has_spare, "{by:?}");
    }
}

#[test]
fn loaded_page_fits_first_modification_of_each_record() {
    let mut builder = PageBuilder::default();
    let count = ALLOCATED_BYTES_STEP + 4;
    for at in 0..count {
        builder.push((at as KeyHash) << 16, &[b"re", b"cord"]);
    }
    let (_, mut page) = builder.finish().unwrap();
    let address = page.0.as_ptr();
    assert!((0..count).all(|at| page.overwrite(at, b"records")));
    assert_eq!((page.0.as_ptr(), records(&page)), (address, vec![&b"records"[..]; count]));
    for at in 0..4 * SPARE_BYTES {
        builder.push((at as KeyHash) << 16, &[b"record"]);
    }
    let (_, page) = builder.finish().unwrap();
    assert!(spare(&page) <= SPARE_BYTES_MAX, "the spare bytes of a loaded page must stay within the limit");
}
