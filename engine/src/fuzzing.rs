//! Checks that every decoder handles malformed input: any bytes produce a value or an error, never a panic, and
//! memory use stays within the stated bound.
//!
//! Each function takes untrusted bytes and panics if that guarantee is violated. The tests below pass random bytes,
//! and the targets in `fuzz/` pass coverage-guided input. The functions live next to the decoders, most of which
//! are private. Where a checksum would reject almost every input, the function treats the input as the payload and
//! adds a valid checksum.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

pub use crate::core::fuzzing::{entry_contexts, nodes, session_tables};
pub use crate::core::types::counting_allocator::bounded;
pub(crate) use crate::core::types::counting_allocator::{PER_BYTE, ROOM};
pub use crate::log::chunk::fuzzing::log_chunks;
pub use crate::log::fuzzing::{lmdb_logs, log_records, segment_logs};
pub use crate::snapshots::fuzzing::snapshot_files;
pub use crate::transport::fuzzing::{call_streams, calls, frames, greetings, raft_messages};

#[global_allocator]
static COUNTED: crate::core::types::counting_allocator::Counted = crate::core::types::counting_allocator::Counted;

/// Parses the bytes as a JSON ticket, as passed to `raftify_join`.
pub fn tickets(bytes: &[u8]) {
    use crate::request::Ticket;
    let read = |bytes: &[u8]| serde_json::from_slice::<Ticket>(bytes);
    let Ok(ticket) = bounded(PER_BYTE * bytes.len() + ROOM, || read(bytes)) else { return };
    assert_eq!(read(&serde_json::to_vec(&ticket).unwrap()).unwrap(), ticket);
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use prost::encoding::{WireType, encode_key, encode_varint};

    /// Returns the settings of a test. Its bytes are the same each time. `PROPTEST_RNG_SEED` gives
    /// others, and `PROPTEST_CASES` more.
    fn seeded(cases: u32) -> ProptestConfig {
        let asked = ProptestConfig::default();
        let rng_seed = if asked.rng_seed == RngSeed::Random { RngSeed::Fixed(1) } else { asked.rng_seed };
        let cases = if asked.cases == 256 { cases } else { asked.cases };
        ProptestConfig { cases, rng_seed, failure_persistence: None, ..asked }
    }

    fn field(tag: u8, kind: WireType, value: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_key(tag.into(), kind, &mut bytes);
        value(&mut bytes);
        bytes
    }

    fn within(tag: u8, content: &[u8]) -> Vec<u8> {
        field(tag, WireType::LengthDelimited, |out| {
            encode_varint(content.len() as u64, out);
            out.extend(content);
        })
    }

    /// Makes random bytes, and protobuf fields, some nested in others, which get further into most
    /// decoders.
    fn strange() -> impl Strategy<Value = Vec<u8>> {
        let number = (1u8..24, prop_oneof![0..9u64, any::<u64>()])
            .prop_map(|(tag, number)| field(tag, WireType::Varint, |out| encode_varint(number, out)));
        let text = (1u8..24, vec(any::<u8>(), 0..20)).prop_map(|(tag, text)| within(tag, &text));
        let fields = prop_oneof![number, text].prop_recursive(4, 60, 6, |inner| {
            (1u8..24, vec(inner, 0..6)).prop_map(|(tag, fields)| within(tag, &fields.concat()))
        });
        prop_oneof![vec(any::<u8>(), 0..600), vec(fields, 0..6).prop_map(|fields| fields.concat())]
    }

    macro_rules! any_bytes_give_a_value_or_an_error {
        ($($target:ident: $cases:expr),* $(,)?) => {
            $(proptest! {
                #![proptest_config(seeded($cases))]
                #[test]
                fn $target(bytes in strange()) {
                    super::$target(&bytes);
                }
            })*
        };
    }

    any_bytes_give_a_value_or_an_error!(
        call_streams: 256,
        calls: 256,
        entry_contexts: 256,
        frames: 256,
        greetings: 256,
        lmdb_logs: 48,
        log_chunks: 256,
        log_records: 256,
        nodes: 128,
        raft_messages: 256,
        segment_logs: 64,
        session_tables: 256,
        snapshot_files: 128,
        tickets: 256,
    );
}
