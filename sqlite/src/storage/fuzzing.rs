//! Checks that the decoder of page entries handles any bytes. The tests and a target in `fuzz/` call it.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use super::entry::{self, Entry, MAX_BODY_BYTES, MAX_COMPRESSION_RATIO, MAX_RECORD_BYTES};
use super::page::{Page, ZEROS};

/// Returns the most memory that decoding this many bytes may take. The body is its only allocation.
pub fn memory_bound(input_bytes: usize) -> usize {
    MAX_BODY_BYTES.min(MAX_COMPRESSION_RATIO * input_bytes)
}

/// Decodes an entry and its pages, and panics unless whatever it accepts survives a round trip.
pub fn page_entries(bytes: &[u8]) {
    let Ok(decoded) = Entry::decode(bytes) else { return };
    let Ok(body) = decoded.body() else { return };
    assert!(body.len() <= memory_bound(bytes.len()).max(bytes.len()));

    if body.len() <= MAX_BODY_BYTES {
        let encoded = decoded.header.encode(&body);
        let again = Entry::decode(&encoded).unwrap();
        assert_eq!((again.header, again.body().unwrap()), (decoded.header, body.clone()));
    }

    let mut old: Page = std::array::from_fn(|offset| (offset / 3) as u8);
    let (mut records, mut new, mut copy) = (&*body, ZEROS, ZEROS);
    while let Ok(number) = entry::take_number(&mut records) {
        if entry::take_page(&mut records, &old, &mut new).is_err() {
            return;
        }
        let mut record = Vec::new();
        entry::push_page(&mut record, number, &old, &new);
        assert!(record.len() <= MAX_RECORD_BYTES);
        let mut rest = &record[..];
        assert_eq!(entry::take_number(&mut rest).unwrap(), number);
        entry::take_page(&mut rest, &old, &mut copy).unwrap();
        assert!(rest.is_empty() && copy == new);
        old = new;
    }
}
