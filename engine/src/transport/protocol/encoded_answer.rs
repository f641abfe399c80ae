//! Encodes the answer to a call without copying its result, and charges it to the client's reply budget. Every answer
//! of the methods `Call` and `Calls` passes through [`EncodedAnswer::new`].

use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint, uint64};

use super::codec::{MAX_REPLY, encode_answer};
use crate::budget::{Account, ResultKind, SMALL_REPLY_BYTES, result_dropped};
use crate::error::{Committed, Result};
use crate::request::Reply;

/// The most that the other fields of a reply add to its result.
const FIELDS_BYTES: usize = 64;

/// A protobuf message, which is `head` followed by `tail`.
pub struct EncodedAnswer {
    pub head: Vec<u8>,
    /// Empty in a small answer.
    pub tail: Bytes,
}

impl EncodedAnswer {
    /// Encodes an `Answer`. If the client's share of the budget has no room for it, encodes an error instead.
    pub fn new(account: &Account, answer: Result<Reply>) -> Self {
        let (committed, index) = match &answer {
            Ok(Reply::Applied { index, .. }) => (Committed::Yes, Some(*index)),
            Ok(Reply::Answered { .. } | Reply::Text(_)) => (Committed::No, None),
            Ok(_) => (Committed::Yes, None),
            Err(error) => (error.committed, error.index),
        };
        let EncodedAnswer { head, tail } = Self::split(answer);
        let bytes = tail.len();
        // The core has already charged a query's result, so that one always fits.
        match account.hold(tail, ResultKind::Command) {
            Some(tail) => EncodedAnswer { head, tail },
            None => {
                let mut error = result_dropped(committed, bytes, account.budget().limits().replies);
                error.index = index;
                Self::split(Err(error))
            }
        }
    }

    fn split(answer: Result<Reply>) -> Self {
        let is_large = |bytes| bytes > SMALL_REPLY_BYTES && bytes <= MAX_REPLY - FIELDS_BYTES;
        let mut fields = Vec::new();
        // The tags are those of `ReplyWire`, `AppliedWire` and `AnsweredWire`.
        match answer {
            Ok(Reply::Applied { index, term, data }) if is_large(data.len()) => {
                uint64::encode(1, &index, &mut fields);
                uint64::encode(2, &term, &mut fields);
                EncodedAnswer { head: Vec::new(), tail: data.into() }.into_field(3, fields).into_field(1, Vec::new())
            }
            Ok(Reply::Answered { data, index, digest }) if is_large(data.len()) => {
                uint64::encode(2, &index, &mut fields);
                prost::encoding::fixed64::encode(3, &digest, &mut fields);
                EncodedAnswer { head: Vec::new(), tail: data }.into_field(1, fields).into_field(10, Vec::new())
            }
            answer => match encode_answer(&answer) {
                head if head.len() <= SMALL_REPLY_BYTES + FIELDS_BYTES => EncodedAnswer { head, tail: Bytes::new() },
                whole => EncodedAnswer { head: Vec::new(), tail: whole.into() },
            },
        }
    }

    /// Turns an `Answer` into an `Answers` message with this one answer.
    pub fn numbered(self, number: u64) -> Self {
        let mut fields = Vec::with_capacity(self.head.len().saturating_add(FIELDS_BYTES));
        uint64::encode(1, &number, &mut fields);
        let message = Vec::with_capacity(fields.capacity());
        self.into_field(2, fields).into_field(1, message)
    }

    /// Returns a message that has the encoded `fields`, and then these bytes as the field `tag`.
    fn into_field(self, tag: u32, mut fields: Vec<u8>) -> Self {
        encode_key(tag, WireType::LengthDelimited, &mut fields);
        encode_varint(self.bytes() as u64, &mut fields);
        fields.extend_from_slice(&self.head);
        EncodedAnswer { head: fields, tail: self.tail }
    }

    pub fn bytes(&self) -> usize {
        self.head.len().saturating_add(self.tail.len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::budget::Budget;
    use crate::error::ErrorCode;
    use crate::transport::protocol::calls_codec::decode_answers;

    fn decoded(encoded: EncodedAnswer, number: u64) -> Result<Reply> {
        let EncodedAnswer { head, tail } = encoded.numbered(number);
        let mut answers = Vec::new();
        decode_answers(&[&head[..], &tail[..]].concat(), &mut |number, answer| answers.push((number, answer))).unwrap();
        assert_eq!((answers.len(), answers[0].0), (1, number));
        answers.remove(0).1.unwrap()
    }

    proptest! {
        #[test]
        fn an_answer_of_any_size_arrives_as_it_was(numbers: [u64; 3], size in 0..20_000usize) {
            let [number, index, other] = numbers;
            let data: Vec<u8> = (0..size).map(|n| n as u8).collect();
            for reply in [
                Reply::Applied { index, term: other, data: data.clone() },
                Reply::Answered { data: data.into(), index, digest: other },
                Reply::Text("x".repeat(size)),
            ] {
                prop_assert_eq!(decoded(EncodedAnswer::new(&Account::default(), Ok(reply.clone())), number), Ok(reply));
            }
        }
    }

    #[test]
    fn a_command_result_that_does_not_fit_is_reported_as_applied_and_lost() {
        let account = Budget::for_replies(10_000).account();
        let answer = || EncodedAnswer::new(&account, Ok(Reply::Applied { index: 7, term: 1, data: vec![0; 50_000] }));
        let unread = answer();
        let error = decoded(answer(), 1).unwrap_err();
        assert_eq!((error.code, error.committed, error.index), (ErrorCode::ResultLost, Committed::Yes, Some(7)));
        assert!(error.message.contains("max_reply_bytes (10000)"), "{error}");
        assert!(decoded(unread, 1).is_ok() && decoded(answer(), 2).is_ok());
    }
}
