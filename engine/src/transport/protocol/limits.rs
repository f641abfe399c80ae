//! Limits on the memory that a peer's message uses once decoded. Client requests are limited in `limited_body`.
//!
//! Limiting the encoded length is not enough: an empty repeated element takes two bytes on the wire, but a whole
//! struct in memory. So the elements are counted before anything is decoded.

use bytes::Bytes;
use prost::Message;
use tonic::Status;

use crate::core::types::raft_message::ROOM;
use crate::protobuf_fields::walk;
use crate::wire::{DigestMark, ForwardedProposal, Frame, Item};

/// The maximum number of items per frame, enforced by both sender and receiver.
pub const MAX_ITEMS: usize = 65_536;

pub(in crate::transport) fn malformed(_: impl std::fmt::Display) -> Status {
    Status::invalid_argument("message is not well formed")
}

/// Decodes a frame. Rejects it if it would use more memory than four times its length plus a constant.
pub fn decode_frame(bytes: &Bytes) -> Result<Vec<Item>, Status> {
    let mut items = 0usize;
    let mut proposals = 0usize;
    let mut marks = 0usize;
    walk(bytes, &mut |tag, item| {
        if tag != 1 {
            return Ok(());
        }
        items = items.saturating_add(1);
        walk(item, &mut |tag, body| match tag {
            2 => walk(body, &mut |tag, _| {
                proposals = proposals.saturating_add(usize::from(tag == 4));
                Ok(())
            }),
            4 => walk(body, &mut |tag, _| {
                marks = marks.saturating_add(usize::from(matches!(tag, 2 | 5 | 9)));
                Ok(())
            }),
            _ => Ok(()),
        })
    })
    .map_err(malformed)?;
    let cost = items
        .saturating_mul(size_of::<Item>())
        .saturating_add(proposals.saturating_mul(size_of::<ForwardedProposal>()))
        .saturating_add(marks.saturating_mul(size_of::<DigestMark>()));
    if items > MAX_ITEMS || cost > bytes.len().saturating_mul(4).saturating_add(ROOM) {
        return Err(Status::invalid_argument(format!(
            "frame of {} bytes with {items} items, {proposals} proposals and {marks} outcomes: too many for its size",
            bytes.len()
        )));
    }
    Ok(Frame::decode(bytes.clone()).map_err(malformed)?.items)
}

/// Decodes any message but a frame. Its length limit (1 MiB) is small enough to bound the memory
/// that it takes.
pub fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, Status> {
    M::decode(bytes).map_err(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{DigestAnswer, DigestReport, Forward, ForwardAnswer, ItemBody};
    use proptest::prelude::*;

    fn decoded(bytes: &[u8]) -> Result<Vec<Item>, Status> {
        decode_frame(&Bytes::copy_from_slice(bytes))
    }

    fn any_item() -> impl Strategy<Value = Item> {
        let forward = (any::<[u64; 4]>(), prop::collection::vec((any::<u64>(), any::<Vec<u8>>(), any::<u32>()), 0..4))
            .prop_map(|(n, proposals)| {
                ItemBody::Forward(Forward {
                    term: n[0],
                    start: n[1],
                    number: n[2],
                    proposals: proposals
                        .into_iter()
                        .map(|(sequence, data, kind)| ForwardedProposal {
                            sequence,
                            data: data.into(),
                            kind,
                            place: None,
                            timeout_ms: kind / 2,
                            ..Default::default()
                        })
                        .collect(),
                    to_start: n[3],
                })
            });
        let answer =
            (any::<[u64; 4]>(), any::<bool>(), any::<i32>(), any::<String>()).prop_map(|(n, taken, code, message)| {
                ItemBody::ForwardAnswer(ForwardAnswer {
                    start: n[0],
                    number: n[1],
                    taken,
                    first_index: n[2],
                    term: n[3],
                    code,
                    field: message.chars().rev().collect(),
                    message,
                    already_at: n[0] ^ n[3],
                    lasting: n[1] % 2 == 0,
                    held: !taken,
                    sequence: taken.then_some(n[2]),
                    result: taken.then(|| n[3].to_le_bytes().to_vec().into()),
                })
            });
        let marks =
            || prop::collection::vec(any::<(u64, u64)>().prop_map(|(index, sum)| DigestMark { index, sum }), 0..4);
        let report = (any::<[u64; 6]>(), marks(), marks(), marks()).prop_map(|(n, sums, details, outcomes)| {
            let [term, details_for, details_from, state, outcomes_after, outcomes_upto] = n;
            ItemBody::DigestReport(DigestReport {
                term,
                sums,
                details_for,
                details_from,
                details,
                state,
                outcomes_after,
                outcomes_upto,
                outcomes,
            })
        });
        let compared = any::<([u64; 5], [Option<u64>; 2])>().prop_map(|(n, [listed_upto, gap_after])| {
            let [term, upto, details_for, diverged_at, state] = n;
            ItemBody::DigestAnswer(DigestAnswer { term, upto, details_for, diverged_at, state, listed_upto, gap_after })
        });
        prop_oneof![any::<Vec<u8>>().prop_map(|bytes| ItemBody::Raft(bytes.into())), forward, answer, report, compared]
            .prop_map(|body| Item { body: Some(body) })
    }

    proptest! {
        #[test]
        fn a_frame_decodes_to_what_was_encoded(items in prop::collection::vec(any_item(), 0..8)) {
            let bytes = Frame { items: items.clone() }.encode_to_vec();
            prop_assert_eq!(decoded(&bytes).unwrap(), items);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _ = decoded(&bytes);
            let _ = decode::<crate::wire::Hello>(&bytes);
            let _ = decode::<crate::wire::SnapshotUp>(&bytes);
            let _ = decode::<crate::wire::SnapshotDown>(&bytes);
        }

        #[test]
        fn a_damaged_frame_never_panics(items in prop::collection::vec(any_item(), 1..4), at: prop::sample::Index, to: u8) {
            let mut bytes = Frame { items }.encode_to_vec();
            let at = at.index(bytes.len());
            bytes[at] = to;
            let _ = decoded(&bytes);
        }
    }

    #[test]
    fn a_small_message_that_would_become_large_is_refused() {
        let empty_items: Vec<u8> = [0x0a, 0x00].repeat(MAX_ITEMS + 1);
        assert!(decoded(&empty_items).unwrap_err().message().contains("too many"));
        let frame = Frame { items: vec![] }.encode_to_vec();
        assert!(decoded(&frame).unwrap().is_empty());
        // The cases are a forward full of empty proposals, and reports full of empty sums, details
        // and outcomes.
        for (body, element, count) in
            [(0x12, 0x22, 2_000_000), (0x22, 0x12, 4_000_000), (0x22, 0x2a, 4_000_000), (0x22, 0x4a, 4_000_000)]
        {
            let elements: Vec<u8> = [element, 0x00].repeat(count);
            let mut item = vec![body];
            prost::encoding::encode_varint(elements.len() as u64, &mut item);
            item.extend(elements);
            let mut frame = vec![0x0a];
            prost::encoding::encode_varint(item.len() as u64, &mut frame);
            frame.extend(item);
            assert!(decoded(&frame).unwrap_err().message().contains("too many"), "{body} {element}");
        }
    }
}
