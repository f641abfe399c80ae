//! Outgoing items, each encoded once in its final wire form.
//!
//! A frame is the concatenation of its items, because `Frame` has no other field. Items are therefore never copied
//! into a frame buffer, and entries sent to several peers are encoded only once.

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use prost_raft::Message as _;
use raft::eraftpb::Message;

use crate::core::types::raft_message::{Encoded, field_len, open};
use crate::entry::APART;
use crate::wire::{Forward, Item, ItemBody};

/// The kind of an item, which tells the sender how to handle a failure to send it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutgoingKind {
    Raft,
    /// Forwarded proposals, with the number of the forward.
    Forward(u64),
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    what: OutgoingKind,
    head: Bytes,
    /// Encoded entries or proposals. Items to other peers may share them.
    rest: Encoded,
}

/// Protobuf field numbers: of an item in its frame, and of a raft message in its item.
const ITEM: u32 = 1;
const RAFT: u32 = 1;
/// Field numbers of a forward in its item, of a proposal in its forward, and of the data in its proposal.
const FORWARD: u32 = 2;
const PROPOSAL: u32 = 4;
const DATA: u32 = 2;
/// Largest number of bytes that the tag and the length of a field take.
const PER_FIELD: usize = 1 + 10;

impl Outgoing {
    /// Encodes a raft message. `entries` come from
    /// [`encode_entries`](crate::core::types::raft_message::encode_entries), and are sent after
    /// those that the message has itself.
    pub fn raft(message: &Message, entries: Encoded) -> Self {
        let own = message.encoded_len();
        let body = entries.iter().map(Bytes::len).fold(own, usize::saturating_add);
        let mut head = BytesMut::with_capacity(own.saturating_add(2 * PER_FIELD));
        open(ITEM, field_len(body), &mut head);
        open(RAFT, body, &mut head);
        message.encode_raw(&mut head);
        Outgoing { what: OutgoingKind::Raft, head: head.freeze(), rest: entries }
    }

    /// Encodes a forward without copying its large commands.
    fn forward(mut forward: Forward) -> Self {
        let (item_bytes, mut rest) = (forward.encoded_len(), Encoded::new());
        let proposals = std::mem::take(&mut forward.proposals);
        let shared: usize = proposals.iter().map(|proposal| proposal.data.len()).filter(|len| *len >= APART).sum();
        let mut out = BytesMut::with_capacity(item_bytes.saturating_sub(shared).saturating_add(2 * PER_FIELD));
        open(ITEM, field_len(item_bytes), &mut out);
        open(FORWARD, item_bytes, &mut out);
        forward.encode_raw(&mut out);
        let head = out.split().freeze();
        for mut proposal in proposals {
            open(PROPOSAL, proposal.encoded_len(), &mut out);
            let data = (proposal.data.len() >= APART).then(|| std::mem::take(&mut proposal.data));
            proposal.encode_raw(&mut out);
            if let Some(data) = data {
                open(DATA, data.len(), &mut out);
                rest.extend([out.split().freeze(), data]);
            }
        }
        rest.extend((!out.is_empty()).then(|| out.freeze()));
        Outgoing { what: OutgoingKind::Forward(forward.number), head, rest }
    }

    pub fn what(&self) -> OutgoingKind {
        self.what
    }

    /// Returns the number of bytes that this item takes in a frame.
    pub fn encoded_len(&self) -> usize {
        self.rest.iter().map(Bytes::len).fold(self.head.len(), usize::saturating_add)
    }

    /// Appends this item to the pieces of a frame.
    pub fn put(self, frame: &mut Vec<Bytes>) {
        frame.push(self.head);
        frame.extend(self.rest);
    }
}

impl From<ItemBody> for Outgoing {
    fn from(body: ItemBody) -> Self {
        let what = match body {
            ItemBody::Raft(_) => OutgoingKind::Raft,
            ItemBody::Forward(forward) => return Outgoing::forward(forward),
            ItemBody::ForwardAnswer(_)
            | ItemBody::DigestReport(_)
            | ItemBody::DigestAnswer(_)
            | ItemBody::DiskReport(_)
            | ItemBody::MemberReport(_)
            | ItemBody::SliceDigest(_)
            | ItemBody::RepairNotice(_) => OutgoingKind::Other,
        };
        let item = Item { body: Some(body) };
        let len = item.encoded_len();
        let mut head = BytesMut::with_capacity(len.saturating_add(PER_FIELD));
        open(ITEM, len, &mut head);
        item.encode_raw(&mut head);
        Outgoing { what, head: head.freeze(), rest: Encoded::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::IncomingMessage;
    use crate::core::types::raft_message::{decode_message, encode_entries};
    use crate::entry::Entry;
    use crate::wire::{ForwardedProposal, Frame};
    use proptest::prelude::*;
    use raft::eraftpb::MessageType;

    fn entry(index: u64, data: Vec<u8>) -> Entry {
        Entry { index, term: 3, context: vec![1; data.len() % 40].into(), data: data.into(), ..Entry::default() }
    }

    fn frame(items: impl IntoIterator<Item = Outgoing>) -> Frame {
        let mut parts = Vec::new();
        let mut len = 0;
        for item in items {
            len += item.encoded_len();
            item.put(&mut parts);
        }
        let bytes = parts.concat();
        assert_eq!(bytes.len(), len);
        Frame::decode(bytes.as_slice()).unwrap()
    }

    proptest! {
        #[test]
        fn a_forward_arrives_as_it_was_and_shares_its_large_commands(
            numbers: [u64; 4], sizes in prop::collection::vec(prop_oneof![0..40usize, APART - 2..3 * APART], 0..5),
        ) {
            let [term, start, number, to_start] = numbers;
            let proposal = |size: usize| {
                ForwardedProposal { sequence: term, data: vec![7; size].into(), kind: 1, place: None, timeout_ms: 9, ..Default::default() }
            };
            let forward = Forward { term, start, number, proposals: sizes.into_iter().map(proposal).collect(), to_start };
            let outgoing = Outgoing::from(ItemBody::Forward(forward.clone()));
            for data in forward.proposals.iter().map(|proposal| &proposal.data).filter(|data| data.len() >= APART) {
                prop_assert!(outgoing.rest.iter().any(|piece| piece.as_ptr() == data.as_ptr()));
            }
            prop_assert_eq!(frame([outgoing]).items, [Item { body: Some(ItemBody::Forward(forward)) }]);
        }

        #[test]
        fn an_append_arrives_as_the_message_that_raft_meant(
            numbers: [u64; 6], reject: bool, data in prop::collection::vec(any::<Vec<u8>>(), 0..5), big in 0usize..40_000,
        ) {
            let [to, from, term, index, log_term, commit] = numbers;
            let msg_type = MessageType::MsgAppend as i32;
            let head = Message { msg_type, to, from, term, index, log_term, commit, reject, ..Message::default() };
            let mut entries: Vec<Entry> = data.into_iter().zip(1..).map(|(data, index)| entry(index, data)).collect();
            entries.push(entry(9, vec![7; big]));
            let sent = frame([
                Outgoing::raft(&head, encode_entries(entries.iter())),
                Outgoing::raft(&head, Encoded::new()),
            ]);
            let got: Vec<IncomingMessage> = sent.items.into_iter().map(|item| match item.body {
                Some(ItemBody::Raft(bytes)) => decode_message(&bytes, bytes.len()).unwrap(),
                other => panic!("{other:?}"),
            }).collect();
            prop_assert_eq!(got, vec![IncomingMessage { head: head.clone(), entries }, head.into()]);
        }
    }

    #[test]
    fn any_item_stands_in_its_frame_as_it_was() {
        let forward = Forward { number: 12, term: 3, ..Forward::default() };
        let bodies = [
            ItemBody::Raft(Bytes::from_static(b"x")),
            ItemBody::Forward(forward),
            ItemBody::DigestAnswer(Default::default()),
        ];
        let sent: Vec<Outgoing> = bodies.iter().cloned().map(Outgoing::from).collect();
        let what: Vec<OutgoingKind> = sent.iter().map(Outgoing::what).collect();
        assert_eq!(what, [OutgoingKind::Raft, OutgoingKind::Forward(12), OutgoingKind::Other]);
        let got: Vec<Option<ItemBody>> = frame(sent).items.into_iter().map(|item| item.body).collect();
        assert_eq!(got, bodies.map(Some));
    }
}
