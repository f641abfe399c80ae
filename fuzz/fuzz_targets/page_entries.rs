#![no_main]

use raftify_sqlite::storage::fuzzing::{memory_bound, page_entries};

// The round trip holds several copies of the body.
libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    raftify_engine::fuzzing::bounded(6 * (memory_bound(bytes.len()) + bytes.len()) + (64 << 10), || page_entries(bytes))
});
