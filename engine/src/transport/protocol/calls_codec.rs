//! The messages of the `Calls` method: numbered calls and their replies.
//!
//! Messages are decoded one element at a time. Many small elements therefore use no more memory than one, and a
//! malformed call does not affect the others.

use bytes::Bytes;
use prost::Message;
use prost::encoding::decode_varint;

use super::codec::{AnswerWire, CallWire, call_to_wire, decode_answer, decode_call};
use super::methods::CALLS_MESSAGE;
use crate::error::Result;
use crate::protobuf_fields::{Malformed, walk};
use crate::request::{Reply, Request, Timeout};

/// The first byte of a message that carries the member list.
const MEMBERS_KEY: u8 = 0x12;
/// The first byte of a client's message that reports overload timeouts.
const OVERLOAD_TIMEOUTS_KEY: u8 = 0x10;
/// The maximum number of members that a client records.
const MOST_MEMBERS: usize = 64;

/// A message from a client, with all of its pending calls and withdrawals.
#[derive(Clone, PartialEq, prost::Message)]
struct CallsWire {
    #[prost(message, repeated, tag = "1")]
    calls: Vec<NumberedCall>,
    /// The number of calls that have failed for overload in the client since its last message.
    #[prost(uint32, tag = "2")]
    overload_timeouts: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct NumberedCall {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(message, optional, tag = "2")]
    call: Option<CallWire>,
    /// Whether the client has cancelled the call with this number.
    #[prost(bool, tag = "3")]
    withdrawn: bool,
}

/// A message to a client, with all available replies in any order.
#[derive(Clone, PartialEq, prost::Message)]
struct AnswersWire {
    #[prost(message, repeated, tag = "1")]
    answers: Vec<NumberedAnswer>,
    #[prost(message, optional, tag = "2")]
    members: Option<MembersWire>,
}

/// The member list that a node sends to its clients.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MembersWire {
    #[prost(string, repeated, tag = "1")]
    pub addrs: Vec<String>,
    /// The term to which the other fields apply.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Whether the sender is the leader.
    #[prost(bool, tag = "3")]
    pub leads: bool,
    /// The other member to which proposals are best sent. Empty if none is known.
    #[prost(string, tag = "4")]
    pub leader: String,
    /// The cluster's 16-byte incarnation (S11, cluster bootstrap). Empty before bootstrap.
    #[prost(bytes = "vec", tag = "5")]
    pub cluster: Vec<u8>,
    /// Whether the sender's state machine is paused, so that another member would reply sooner.
    #[prost(bool, tag = "16")]
    pub paused: bool,
    /// Whether the sender's application has stopped taking work. `None` if the sender cannot tell.
    #[prost(bool, optional, tag = "17")]
    pub blocked: Option<bool>,
    /// The sender's timing.
    #[prost(uint64, tag = "18")]
    pub election_timeout_ms: u64,
    #[prost(uint64, tag = "19")]
    pub heartbeat_interval_ms: u64,
    /// Whether the commands that the sender accepts are reaching a leader.
    #[prost(bool, optional, tag = "20")]
    pub forwarding: Option<bool>,
    /// Whether the sender was removed, so that its list no longer changes.
    #[prost(bool, tag = "21")]
    pub removed: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct NumberedAnswer {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(message, optional, tag = "2")]
    answer: Option<AnswerWire>,
}

/// One element of a client's message.
#[derive(Debug, PartialEq)]
pub enum ClientMessage {
    /// A call. `bytes` is its encoded length. The error can be sent as its answer.
    Call {
        number: u64,
        bytes: usize,
        call: Result<(Request, Timeout)>,
    },
    Withdrawn {
        number: u64,
    },
}

/// Encodes a message with one call. Concatenating such messages yields a valid message with all of their calls.
/// Returns `None` if the call is too large for any message.
pub fn encode_numbered(number: u64, request: &Request, timeout: Option<std::time::Duration>) -> Option<Bytes> {
    if request.command_bytes() > CALLS_MESSAGE {
        return None;
    }
    let call = Some(call_to_wire(request, timeout));
    let bytes = CallsWire { calls: vec![NumberedCall { number, call, withdrawn: false }], overload_timeouts: 0 }
        .encode_to_vec();
    (bytes.len() <= CALLS_MESSAGE).then(|| bytes.into())
}

/// Encodes a message that withdraws one call.
pub fn encode_withdrawal(number: u64) -> Bytes {
    CallsWire { calls: vec![NumberedCall { number, call: None, withdrawn: true }], overload_timeouts: 0 }
        .encode_to_vec()
        .into()
}

/// Encodes a report of calls that have failed for overload in the client. It must begin its message.
pub fn encode_overload_timeouts(count: u32) -> Bytes {
    CallsWire { calls: Vec::new(), overload_timeouts: count }.encode_to_vec().into()
}

pub fn decode_overload_timeouts(message: &[u8]) -> Option<u32> {
    let mut field = message.strip_prefix(&[OVERLOAD_TIMEOUTS_KEY])?;
    decode_varint(&mut field).ok()?.try_into().ok()
}

/// Encodes a message that carries the member list.
pub fn encode_members(members: MembersWire) -> Bytes {
    AnswersWire { answers: Vec::new(), members: Some(members) }.encode_to_vec().into()
}

/// Returns the member list in a node's message, if there is one. It is never sent together with replies, so other
/// messages are not scanned. To bound memory use, members beyond [`MOST_MEMBERS`] are dropped.
pub fn decode_members(message: &[u8]) -> Option<MembersWire> {
    if message.first() != Some(&MEMBERS_KEY) {
        return None;
    }
    let mut members = MembersWire::default();
    let text = |field: &[u8]| std::str::from_utf8(field).map(str::to_owned).map_err(|_| Malformed);
    let walked = walk(message, &mut |tag, fields| {
        if tag != 2 {
            return Ok(());
        }
        walk(fields, &mut |tag, mut field| {
            match tag {
                1 if members.addrs.len() < MOST_MEMBERS => members.addrs.push(text(field)?),
                2 => members.term = decode_varint(&mut field)?,
                3 => members.leads = decode_varint(&mut field)? != 0,
                4 => members.leader = text(field)?,
                5 => members.cluster = field.to_vec(),
                16 => members.paused = decode_varint(&mut field)? != 0,
                17 => members.blocked = Some(decode_varint(&mut field)? != 0),
                18 => members.election_timeout_ms = decode_varint(&mut field)?,
                19 => members.heartbeat_interval_ms = decode_varint(&mut field)?,
                20 => members.forwarding = Some(decode_varint(&mut field)? != 0),
                21 => members.removed = decode_varint(&mut field)? != 0,
                _ => {}
            }
            Ok(())
        })
    });
    walked.ok().map(|()| members)
}

/// One element of a message, in either direction.
#[derive(Default)]
struct Element<'m> {
    number: u64,
    /// The encoded call or answer.
    content: &'m [u8],
    withdrawn: bool,
}

/// Calls `each` with every element of a message.
fn elements(message: &[u8], each: &mut dyn FnMut(Element<'_>) -> Result<(), Malformed>) -> Result<(), Malformed> {
    walk(message, &mut |tag, fields| {
        if tag != 1 {
            return Ok(());
        }
        let mut element = Element::default();
        walk(fields, &mut |tag, mut field| {
            match tag {
                1 => element.number = decode_varint(&mut field)?,
                2 => element.content = field,
                3 => element.withdrawn = decode_varint(&mut field)? != 0,
                _ => {}
            }
            Ok(())
        })?;
        each(element)
    })
}

/// Decodes a client's message, and calls `each` with everything in it.
pub fn decode_calls(
    message: &[u8],
    each: &mut dyn FnMut(ClientMessage) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    elements(message, &mut |Element { number, content, withdrawn }| {
        each(match withdrawn {
            false => ClientMessage::Call { number, bytes: content.len(), call: decode_call(content) },
            true => ClientMessage::Withdrawn { number },
        })
    })
}

/// Decodes a node's message, and calls `each` with every answer. The outer error of an answer means
/// that it cannot be understood, as for [`decode_answer`].
pub fn decode_answers(message: &[u8], each: &mut dyn FnMut(u64, Result<Result<Reply>>)) -> Result<(), Malformed> {
    elements(message, &mut |element| {
        each(element.number, decode_answer(element.content));
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{Committed, ErrorCode};
    use proptest::prelude::*;
    use std::time::Duration;

    fn said(message: &[u8]) -> Result<Vec<ClientMessage>, Malformed> {
        let mut all = Vec::new();
        decode_calls(message, &mut |said| {
            all.push(said);
            Ok(())
        })
        .map(|()| all)
    }

    type Answer = (u64, Result<Result<Reply>>);

    fn answers(message: &[u8]) -> Result<Vec<Answer>, Malformed> {
        let mut all = Vec::new();
        decode_answers(message, &mut |number, answer| all.push((number, answer))).map(|()| all)
    }

    proptest! {
        #[test]
        fn calls_arrive_in_order_as_they_were(calls: Vec<(u64, Vec<u8>, bool)>, ms in 1..u64::MAX) {
            let timeout = Duration::from_millis(ms);
            let (mut message, mut sent) = (Vec::new(), Vec::new());
            for (number, data, withdrawn) in calls {
                let request = Request::Propose(data.into());
                if withdrawn {
                    message.extend(encode_withdrawal(number));
                    sent.push(ClientMessage::Withdrawn { number });
                } else {
                    message.extend(encode_numbered(number, &request, Some(timeout)).unwrap());
                    let bytes = crate::transport::protocol::codec::encode_call(&request, Some(timeout)).len();
                    sent.push(ClientMessage::Call { number, bytes, call: Ok((request, Timeout::After(timeout))) });
                }
            }
            prop_assert_eq!(said(&message).unwrap(), sent);
        }

        #[test]
        fn answers_arrive_in_order_as_they_were(sent: Vec<(u64, Vec<u8>)>) {
            let sent: Vec<(u64, Result<Reply>)> =
                sent.into_iter().map(|(n, data)| (n, Ok(Reply::Applied { index: n, term: 1, data }))).collect();
            let encode = |(number, answer): &(u64, Result<Reply>)| {
                NumberedAnswer { number: *number, answer: Some(crate::transport::protocol::codec::answer_to_wire(answer)) }
            };
            let message = AnswersWire { answers: sent.iter().map(encode).collect(), members: None }.encode_to_vec();
            let sent: Vec<_> = sent.into_iter().map(|(n, answer)| (n, Ok(answer))).collect();
            prop_assert_eq!(answers(&message).unwrap(), sent);
        }

        #[test]
        fn members_arrive_as_they_were_and_are_no_answers(
            addrs in prop::collection::vec(".*", 0..MOST_MEMBERS), term: u64, leads: bool, leader: String,
            cluster: Vec<u8>, paused: bool, blocked: Option<bool>, election_timeout_ms: u64, heartbeat_interval_ms: u64,
            forwarding: Option<bool>, removed: bool,
        ) {
            let members = MembersWire {
                addrs, term, leads, leader, cluster, paused, blocked, election_timeout_ms, heartbeat_interval_ms,
                forwarding, removed,
            };
            let message = encode_members(members.clone());
            prop_assert_eq!(decode_members(&message), Some(members));
            prop_assert_eq!(answers(&message).unwrap(), vec![]);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _ = said(&bytes);
            let _ = answers(&bytes);
            let _ = decode_members(&bytes);
            let _ = decode_members(&[&[MEMBERS_KEY], &bytes[..]].concat());
        }
    }

    #[test]
    fn a_call_that_is_not_well_formed_spoils_no_other() {
        let good = encode_numbered(2, &Request::Read, None).unwrap();
        let mut message = vec![0x0a, 5, 0x08, 1, 0x12, 1, 0xff];
        message.extend(&good);
        let all = said(&message).unwrap();
        let ClientMessage::Call { number: 1, call: Err(error), .. } = &all[0] else { panic!("{all:?}") };
        assert_eq!((error.code, error.committed), (ErrorCode::InvalidArgument, Committed::No));
        assert!(matches!(&all[1], ClientMessage::Call { number: 2, call: Ok((Request::Read, Timeout::None)), .. }));
    }

    #[test]
    fn of_more_members_than_a_cluster_has_the_first_are_known() {
        let addrs = vec![String::new(); 100_000];
        let message = encode_members(MembersWire { addrs, ..MembersWire::default() });
        assert_eq!(decode_members(&message).unwrap().addrs.len(), MOST_MEMBERS);
    }

    #[test]
    fn a_call_that_fills_more_than_a_message_is_not_for_the_stream() {
        for (size, fits) in [(CALLS_MESSAGE - 100, true), (CALLS_MESSAGE, false), (20 << 20, false)] {
            assert_eq!(encode_numbered(1, &Request::Propose(vec![0; size].into()), None).is_some(), fits, "{size}");
            assert_eq!(encode_numbered(1, &Request::Message(vec![0; size]), None).is_some(), fits, "{size}");
        }
    }
}
