//! What the leader knows about sessions beyond the session table, which sees only logged commands.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::apply::sessions::CommandName;
use crate::types::rejection::Rejection;
use crate::types::request::InSession;

const MAX_BYTES: usize = 16 << 20;
/// The approximate memory for one session or answer, without its data.
const OVERHEAD_BYTES: usize = 128;

/// The answer to a command that was not logged.
pub(super) type Answer = Result<Bytes, Rejection>;

fn size_of_answer(answer: &Answer) -> usize {
    answer.as_ref().map_or_else(Rejection::message_len, Bytes::len).saturating_add(OVERHEAD_BYTES)
}

#[derive(Default)]
struct Session {
    first_open: u64,
    answers: BTreeMap<u64, Answer>,
}

/// Within a batch, the windows predict the session table's verdicts. Between batches this is only a cache.
#[derive(Default)]
pub(super) struct Unlogged {
    sessions: BTreeMap<u64, Session>,
    bytes: usize,
}

impl Unlogged {
    /// Raises both the session's and the command's `first_open` to the higher of the two.
    pub fn advance(&mut self, place: &mut InSession) {
        let session = self.sessions.entry(place.session).or_insert_with(|| {
            self.bytes = self.bytes.saturating_add(OVERHEAD_BYTES);
            Session::default()
        });
        place.first_open = place.first_open.max(session.first_open);
        session.first_open = place.first_open;
        while let Some(oldest) = session.answers.first_entry().filter(|oldest| *oldest.key() < place.first_open) {
            self.bytes = self.bytes.saturating_sub(size_of_answer(&oldest.remove()));
        }
    }

    pub fn answer(&self, (session, sequence): CommandName) -> Option<&Answer> {
        self.sessions.get(&session)?.answers.get(&sequence)
    }

    pub fn remember(&mut self, (session, sequence): CommandName, answer: &Answer) {
        if let Some(session) = self.sessions.get_mut(&session) {
            self.bytes = self.bytes.saturating_add(size_of_answer(answer));
            session.answers.insert(sequence, answer.clone());
        }
    }

    /// Empties the cache if it has outgrown its limit. Call it only between batches.
    pub fn trim(&mut self) {
        if self.bytes > MAX_BYTES {
            *self = Unlogged::default();
        }
    }
}
