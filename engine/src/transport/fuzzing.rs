//! Fuzz checks for the transport's guarantees on arbitrary network input ([`crate::fuzzing`]).
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::fmt::Debug;

use bytes::Bytes;
use prost::Message;
use prost_raft::Message as _;
use raft::eraftpb;

use super::protocol::calls_codec::{self, ClientMessage};
use super::protocol::codec;
use super::protocol::envelope;
use super::protocol::limits;
use crate::core::IncomingMessage;
use crate::core::types::raft_message::decode_message;
use crate::fuzzing::{PER_BYTE, ROOM, bounded};
use crate::wire::{Frame, Hello, ItemBody, SnapshotDown, SnapshotUp, Welcome};

/// Returns how many bytes of memory a frame or a raft message may take once it is decoded: four
/// times its length and a constant, and twice that because lists grow by doubling.
fn stated(bytes: usize) -> usize {
    (4 * bytes + crate::core::types::raft_message::ROOM) * 2
}

/// Checks one message of a peer's stream, with its envelope or without.
pub fn frames(bytes: &[u8]) {
    let whole = envelope::open(&mut &bytes[..]).unwrap_or_else(|_| {
        let (mut sealed, frame) = (Vec::new(), Bytes::copy_from_slice(bytes));
        envelope::seal(std::slice::from_ref(&frame), &mut sealed);
        assert_eq!(envelope::open(&mut &sealed[..]).unwrap(), frame);
        frame
    });
    let Ok(items) = bounded(stated(whole.len()), || limits::decode_frame(&whole)) else { return };
    let again = Frame { items: items.clone() }.encode_to_vec().into();
    assert_eq!(limits::decode_frame(&again).unwrap(), items);
    for item in items {
        if let Some(ItemBody::Raft(message)) = item.body {
            raft_message(&message, whole.len());
        }
    }
}

/// Checks that a raft message is read as raft's own codec reads it, or is refused.
pub fn raft_messages(bytes: &[u8]) {
    raft_message(&Bytes::copy_from_slice(bytes), bytes.len());
}

fn raft_message(bytes: &Bytes, frame: usize) {
    let ours = bounded(stated(bytes.len()), || decode_message(bytes, frame));
    match (ours, eraftpb::Message::decode(bytes.as_ref())) {
        (Ok(ours), Ok(theirs)) => assert_eq!(ours, IncomingMessage::from(theirs)),
        (Ok(ours), Err(error)) => panic!("read as {ours:?}, and it is none: {error}"),
        // Refused: no version writes such a message, or it would take too much memory.
        (Err(_), _) => {}
    }
}

/// Checks the handshake messages, and the messages that carry a snapshot.
pub fn greetings(bytes: &[u8]) {
    same_again::<Hello>(bytes);
    same_again::<Welcome>(bytes);
    same_again::<SnapshotUp>(bytes);
    same_again::<SnapshotDown>(bytes);
}

fn same_again<M: Message + Default + PartialEq + Debug>(bytes: &[u8]) {
    let Ok(message) = bounded(PER_BYTE * bytes.len() + ROOM, || limits::decode::<M>(bytes)) else { return };
    assert_eq!(limits::decode::<M>(&message.encode_to_vec()).unwrap(), message);
}

/// Checks the requests of clients, and the answers to them.
pub fn calls(bytes: &[u8]) {
    let most = PER_BYTE * bytes.len() + ROOM;
    if let Ok((request, _)) = bounded(most, || codec::decode_call(bytes)) {
        assert_eq!(codec::decode_call(&codec::encode_call(&request, None)).unwrap().0, request);
    }
    if let Ok(answer) = bounded(most, || codec::decode_answer(bytes)) {
        assert_eq!(codec::decode_answer(&codec::encode_answer(&answer)).unwrap(), answer);
    }
}

/// Checks the messages of a stream of calls, in both directions. However many elements a message has,
/// it takes no more memory than one of them.
pub fn call_streams(bytes: &[u8]) {
    let most = PER_BYTE * bytes.len() + ROOM;
    let _ = bounded(most, || {
        calls_codec::decode_calls(bytes, &mut |said| {
            let ClientMessage::Call { number, call: Ok((request, _)), .. } = said else { return Ok(()) };
            let Some(again) = calls_codec::encode_numbered(number, &request, None) else { return Ok(()) };
            let mut count = 0;
            calls_codec::decode_calls(&again, &mut |said| {
                count += 1;
                assert!(
                    matches!(said, ClientMessage::Call { number: n, call: Ok((r, _)), .. } if n == number && r == request)
                );
                Ok(())
            })?;
            assert_eq!(count, 1);
            Ok(())
        })
    });
    let _ = bounded(most, || calls_codec::decode_answers(bytes, &mut |_, answer| drop(answer)));
    let _ = bounded(most, || calls_codec::decode_members(bytes));
}
