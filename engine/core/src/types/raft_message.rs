//! The wire encoding of raft messages (`eraftpb.Message`). Entries are encoded directly from the log's
//! memory. On decoding, their data is copied into one shared buffer, or left in the frame's buffer if the
//! frame holds little else.
//!
//! Everything except the entries is left to raft's own codec.

use bytes::{Bytes, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint, encoded_len_varint};
use prost_raft::Message as _;
use raft::eraftpb::Message;
use smallvec::SmallVec;

use super::entry::{APART, Entries, Entry, EntryContext};
use super::incoming_message::IncomingMessage;

/// The field numbers: `ENTRIES` is a field of a message, the others are fields of an entry.
const ENTRIES: u32 = 7;
const TYPE: u32 = 1;
const TERM: u32 = 2;
const INDEX: u32 = 3;
const DATA: u32 = 4;
/// Raft no longer uses this field, but the number is still taken.
const SYNC_LOG: u32 = 5;
const CONTEXT: u32 = 6;

/// The memory that the decoded elements of a message may take beyond four times its length.
pub const ROOM: usize = 16 << 20;

/// The reason why bytes are not accepted as a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(String);

impl Unreadable {
    fn new(reason: impl Into<String>) -> Self {
        Unreadable(reason.into())
    }

    pub fn message(&self) -> &str {
        &self.0
    }
}

fn malformed(_: impl std::fmt::Display) -> Unreadable {
    Unreadable::new("message is not well formed")
}

/// The length of a number's field. A field whose number is 0 is left out.
fn number_len(value: u64) -> usize {
    if value == 0 { 0 } else { encoded_len_varint(value).saturating_add(1) }
}

/// The length of a field with contents of this length, where the field's tag takes one byte.
pub fn field_len(len: usize) -> usize {
    len.saturating_add(encoded_len_varint(len as u64)).saturating_add(1)
}

fn bytes_len(bytes: &[u8]) -> usize {
    if bytes.is_empty() { 0 } else { field_len(bytes.len()) }
}

/// The entry's type as protobuf encodes a number that may be negative.
fn type_number(entry: &Entry) -> u64 {
    i64::from(entry.entry_type) as u64
}

fn entry_len(entry: &Entry) -> usize {
    number_len(type_number(entry))
        .saturating_add(number_len(entry.term))
        .saturating_add(number_len(entry.index))
        .saturating_add(bytes_len(&entry.data))
        .saturating_add(bytes_len(&entry.context))
}

fn put_number(field: u32, value: u64, out: &mut BytesMut) {
    if value != 0 {
        encode_key(field, WireType::Varint, out);
        encode_varint(value, out);
    }
}

fn put_bytes(field: u32, bytes: &[u8], out: &mut BytesMut) {
    if !bytes.is_empty() {
        open(field, bytes.len(), out);
        out.extend_from_slice(bytes);
    }
}

/// Writes the tag and the length of a field. Its contents follow.
pub fn open(field: u32, len: usize, out: &mut BytesMut) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(len as u64, out);
}

/// Encoded bytes in consecutive pieces. There is nearly always only one.
pub type Encoded = SmallVec<Bytes, 1>;

/// Encodes the entries of a message.
pub fn encode_entries<'e>(entries: impl Iterator<Item = &'e Entry> + Clone) -> Encoded {
    let copied = |entry: &Entry| {
        let len = field_len(entry_len(entry));
        len.saturating_sub(if entry.data.len() < APART { 0 } else { entry.data.len() })
    };
    let size = entries.clone().map(copied).fold(0usize, usize::saturating_add);
    let mut pieces = Encoded::new();
    let mut out = BytesMut::with_capacity(size);
    for entry in entries {
        open(ENTRIES, entry_len(entry), &mut out);
        put_number(TYPE, type_number(entry), &mut out);
        put_number(TERM, entry.term, &mut out);
        put_number(INDEX, entry.index, &mut out);
        if entry.data.len() < APART {
            put_bytes(DATA, &entry.data, &mut out);
        } else {
            open(DATA, entry.data.len(), &mut out);
            pieces.push(out.split().freeze());
            pieces.push(entry.data.clone());
        }
        put_bytes(CONTEXT, &entry.context, &mut out);
    }
    if !out.is_empty() {
        pieces.push(out.freeze());
    }
    pieces
}

/// The error for a message that contains a protobuf group. The transport's `limits` reject such frames too.
const GROUP: &str = "message contains a protobuf group, which no version writes";

/// A field of a message.
enum Field<'b> {
    Number(u64),
    Bytes(&'b [u8]),
    /// A field of four or eight bytes. No field that this version knows is one.
    Fixed,
}

/// Reads a number. Most numbers take one byte or two, so these cases come first.
#[inline(always)]
fn number(bytes: &mut &[u8]) -> Result<u64, Unreadable> {
    match *bytes {
        [low, rest @ ..] if *low < 0x80 => {
            *bytes = rest;
            Ok(u64::from(*low))
        }
        [low, high, rest @ ..] if *high < 0x80 => {
            *bytes = rest;
            Ok(u64::from(*low & 0x7f) | u64::from(*high) << 7)
        }
        _ => decode_varint(bytes).map_err(malformed),
    }
}

/// Takes one field off the front of the bytes.
#[inline(always)]
fn take<'b>(bytes: &mut &'b [u8]) -> Result<(u32, Field<'b>), Unreadable> {
    let (field, kind) = match *bytes {
        [key, rest @ ..] if (0x08..0x80).contains(key) => {
            *bytes = rest;
            (u32::from(*key >> 3), WireType::try_from(u64::from(*key & 7)).map_err(malformed)?)
        }
        _ => decode_key(bytes).map_err(malformed)?,
    };
    let len = match kind {
        WireType::Varint => return Ok((field, Field::Number(number(bytes)?))),
        WireType::LengthDelimited => usize::try_from(number(bytes)?).map_err(malformed)?,
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::StartGroup | WireType::EndGroup => return Err(Unreadable::new(GROUP)),
    };
    let (contents, rest) = bytes.split_at_checked(len).ok_or_else(|| malformed(""))?;
    *bytes = rest;
    Ok((field, if kind == WireType::LengthDelimited { Field::Bytes(contents) } else { Field::Fixed }))
}

/// Decodes an entry. Its data are returned separately, still within the message.
fn entry_of(mut bytes: &[u8]) -> Result<(Entry, &[u8]), Unreadable> {
    let mut entry = Entry::default();
    let mut data: &[u8] = &[];
    while !bytes.is_empty() {
        match take(&mut bytes)? {
            // As in every protobuf decoder, only the low half of a number that is too large counts.
            (TYPE, Field::Number(value)) => entry.entry_type = value as i32,
            (TERM, Field::Number(value)) => entry.term = value,
            (INDEX, Field::Number(value)) => entry.index = value,
            (DATA, Field::Bytes(value)) => data = value,
            (CONTEXT, Field::Bytes(value)) => entry.context = EntryContext::from(value),
            (SYNC_LOG, Field::Number(_)) => {}
            (TYPE | TERM | INDEX | DATA | SYNC_LOG | CONTEXT, _) => return Err(malformed("")),
            // This field belongs to a newer version.
            _ => {}
        }
    }
    Ok((entry, data))
}

/// The maximum size of a message excluding its entries. The largest part can be a snapshot's member ids,
/// which take as little as one byte encoded and eight bytes decoded. This leaves room for thousands of them.
const MAX_HEAD: usize = 64 << 10;

/// Entries are not copied out of a frame if they have at least `LARGE` bytes together and
/// `LARGE_ENTRY` bytes on average, and if the frame holds little else.
const LARGE: usize = 64 << 10;
const LARGE_ENTRY: usize = 1 << 10;

/// Decodes a message. The decoded form takes no more than four times the message's length and a
/// constant. `frame` is the length of everything that shares memory with the message; the entries
/// may keep all of that alive.
pub fn decode_message(bytes: &Bytes, frame: usize) -> Result<IncomingMessage, Unreadable> {
    let (mut count, mut size, mut beside) = (0usize, 0usize, 0usize);
    let mut rest: &[u8] = bytes;
    while !rest.is_empty() {
        let before = rest.len();
        if let (ENTRIES, Field::Bytes(contents)) = take(&mut rest)? {
            (count, size) = (count.saturating_add(1), size.saturating_add(contents.len()));
        } else {
            beside = beside.saturating_add(before.saturating_sub(rest.len()));
        }
    }
    if beside > MAX_HEAD {
        return Err(Unreadable::new(format!(
            "message has {beside} bytes outside its entries; the limit is {MAX_HEAD}"
        )));
    }
    if count.saturating_mul(size_of::<Entry>()) > bytes.len().saturating_mul(4).saturating_add(ROOM) {
        return Err(Unreadable::new(format!(
            "message of {} bytes with {count} entries: too many for its size",
            bytes.len()
        )));
    }
    let mut head = Vec::with_capacity(beside);
    let stays = size >= LARGE && size >= count.saturating_mul(LARGE_ENTRY) && size.saturating_mul(2) >= frame;
    let mut entries = if stays { Entries::default() } else { Entries::with_capacity(count, size) };
    let mut in_frame = Vec::with_capacity(if stays { count } else { 0 });
    let mut rest: &[u8] = bytes;
    while !rest.is_empty() {
        let before = rest;
        match take(&mut rest)? {
            (ENTRIES, Field::Bytes(contents)) => {
                let (entry, data) = entry_of(contents)?;
                if stays {
                    in_frame.push(Entry { data: bytes.slice_ref(data), ..entry });
                } else {
                    entries.push(entry, data);
                }
            }
            (ENTRIES, _) => return Err(malformed("")),
            _ => head.extend_from_slice(before.get(..before.len().saturating_sub(rest.len())).unwrap_or_default()),
        }
    }
    let head = Message::decode(head.as_slice()).map_err(malformed)?;
    Ok(IncomingMessage { head, entries: if stays { in_frame } else { entries.whole() } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use prop::collection::vec;
    use proptest::prelude::*;
    use raft::eraftpb;

    fn any_entry() -> impl Strategy<Value = eraftpb::Entry> {
        let numbers = (any::<i32>(), any::<u64>(), any::<u64>());
        (numbers, any::<Vec<u8>>(), vec(any::<u8>(), 0..80)).prop_map(|((entry_type, term, index), data, context)| {
            eraftpb::Entry { entry_type, term, index, data, context, sync_log: false }
        })
    }

    fn any_message() -> impl Strategy<Value = Message> {
        (any::<[u64; 7]>(), any::<bool>(), any::<Vec<u8>>(), vec(any_entry(), 0..6)).prop_map(
            |(n, reject, context, entries)| Message {
                msg_type: (n[6] % 19) as i32,
                to: n[0],
                from: n[1],
                term: n[2],
                log_term: n[3],
                index: n[4],
                commit: n[5],
                reject,
                context,
                entries,
                ..Message::default()
            },
        )
    }

    proptest! {
        #[test]
        fn entries_are_written_as_rafts_own_codec_writes_them(entries in vec(any_entry(), 0..6)) {
            let expected = Message { entries: entries.clone(), ..Message::default() }.encode_to_vec();
            let entries: Vec<Entry> = entries.into_iter().map(Entry::from).collect();
            prop_assert_eq!(encode_entries(entries.iter()).concat(), expected);
        }

        #[test]
        fn large_data_are_sent_from_where_they_lie(sizes in vec(0..2 * APART, 0..6), context: Vec<u8>) {
            let entry = |(index, size): (u64, &usize)| Entry {
                index,
                data: vec![index as u8; *size].into(),
                context: context.clone().into(),
                ..Entry::default()
            };
            let entries: Vec<Entry> = (1..).zip(&sizes).map(entry).collect();
            let theirs = entries.iter().map(eraftpb::Entry::from).collect();
            let pieces = encode_entries(entries.iter());
            prop_assert_eq!(pieces.concat(), Message { entries: theirs, ..Message::default() }.encode_to_vec());
            let apart = |entry: &&Entry| pieces.iter().any(|piece| piece.as_ptr() == entry.data.as_ptr());
            prop_assert_eq!(entries.iter().filter(apart).count(), sizes.iter().filter(|size| **size >= APART).count());
        }

        #[test]
        fn a_message_is_read_as_rafts_own_codec_reads_it(message in any_message()) {
            let bytes = message.encode_to_vec();
            prop_assert_eq!(decode_message(&bytes.into(), 0).unwrap(), IncomingMessage::from(message));
        }

        #[test]
        fn damage_is_an_error_or_what_rafts_own_codec_makes_of_it(message in any_message(), at: prop::sample::Index, to: u8) {
            let mut bytes = message.encode_to_vec();
            prop_assume!(!bytes.is_empty());
            let at = at.index(bytes.len());
            bytes[at] = to;
            match (decode_message(&bytes.clone().into(), 0), Message::decode(bytes.as_slice())) {
                (Ok(ours), Ok(theirs)) => prop_assert_eq!(ours, IncomingMessage::from(theirs)),
                (Err(ours), Ok(_)) => prop_assert_eq!(ours.message(), GROUP),
                (ours, Err(_)) => prop_assert!(ours.is_err(), "{ours:?}"),
            }
        }

        #[test]
        fn no_bytes_make_it_panic(bytes: Vec<u8>) {
            let _ = decode_message(&bytes.into(), 0);
        }
    }

    #[test]
    fn the_data_of_all_entries_lie_in_one_memory_and_in_the_frames_only_if_that_holds_little_else() {
        for (story, len, beside, stays) in [
            ("small entries", 100, 0, false),
            ("large ones", 40 << 10, 0, true),
            ("as much again beside them", 40 << 10, 80 << 10, true),
            ("more beside them", 40 << 10, 90 << 10, false),
        ] {
            let entry = |index| eraftpb::Entry { index, data: vec![index as u8; len], ..Default::default() };
            let message = Message { entries: vec![entry(1), entry(2)], ..Message::default() };
            let bytes = Bytes::from(message.encode_to_vec());
            let received = decode_message(&bytes, bytes.len() + beside).unwrap();
            let [first, second] = &received.entries[..] else { panic!("{story}: {} entries", received.entries.len()) };
            assert_eq!(bytes.as_ptr_range().contains(&first.data.as_ptr()), stays, "{story}");
            assert_eq!(first.data.as_ptr().wrapping_add(len) == second.data.as_ptr(), !stays, "{story}");
            assert_eq!(received, IncomingMessage::from(message), "{story}");
        }
    }

    #[test]
    fn many_small_entries_are_copied_also_when_they_are_much_together() {
        let entry = |index| eraftpb::Entry { index, data: vec![1; 500], ..Default::default() };
        let bytes =
            Bytes::from(Message { entries: (1..400).map(entry).collect(), ..Message::default() }.encode_to_vec());
        let entries = decode_message(&bytes, bytes.len()).unwrap().entries;
        assert!(!bytes.as_ptr_range().contains(&entries[0].data.as_ptr()));
    }

    #[test]
    fn a_small_message_that_would_become_large_is_refused() {
        let empty_entries = |count| Bytes::from([0x3a, 0x00].repeat(count));
        assert_eq!(decode_message(&empty_entries(1000), 2000).unwrap().entries.len(), 1000);
        assert!(decode_message(&empty_entries(2_000_000), 4_000_000).unwrap_err().message().contains("too many"));
    }

    #[test]
    fn a_message_whose_head_would_become_large_is_refused() {
        // The members' ids take one byte each when encoded, and eight when decoded.
        let members = |count| {
            let conf_state = Some(eraftpb::ConfState { voters: vec![1; count], ..Default::default() });
            let metadata = Some(eraftpb::SnapshotMetadata { conf_state, ..Default::default() });
            let snapshot = Some(eraftpb::Snapshot { metadata, ..Default::default() });
            Message { snapshot, ..Message::default() }
        };
        let read = |message: &Message| decode_message(&message.encode_to_vec().into(), 0);
        assert_eq!(read(&members(1000)).unwrap(), IncomingMessage::from(members(1000)));
        assert!(read(&members(1_000_000)).err().unwrap().message().contains("outside its entries"));
    }
}
