//! The prepare step and the state quota (S27, S28): a state machine whose commands can fail on the leader, and the
//! checks of what their callers are told.
//!
//! An answer without an entry names the state that it came from. That state must be committed, and the answer counts as
//! a read of the command's register in the linearizability check.

use raftify_core::types::prepare::{PrepareBatch, PrepareMode, PrepareVerdict};
use raftify_core::types::request::Reply;
use raftify_core::{Committed, Error, ErrorCode, Rng};

use super::clients::SCRIPTED;
use super::fragments::fragment_count;
use super::machine::{self, key, mix, Machine};
use super::transactions::is_transactional;
use super::world::{Retry, World};

/// The quota of runs that have one. The size of the state rises above it and then starts again from 0.
pub const QUOTA_BYTES: u64 = 50_000;
pub const SEEN: &str = "seen";
/// The answer to a statement of a transaction. It may come from a deposed leader, so it names no state.
pub const IMMEDIATE: &str = "seen in a transaction";

impl Machine {
    pub fn size(&self) -> u64 {
        self.commands.len() as u64 % 64 * 1000
    }

    /// Runs the batch on a copy of the state. With [`PrepareMode::Always`], an accepted command is rewritten to end with
    /// the hash of the state that it ran on.
    pub fn prepare(
        &mut self,
        batch: &PrepareBatch,
        mode: PrepareMode,
        spans: bool,
        transactions: bool,
        rng: &mut Rng,
    ) -> Vec<PrepareVerdict> {
        if let Some(verdict) = self.continue_fragments(batch, rng) {
            return vec![verdict];
        }
        let (mut hash, mut last, mut position) = (self.hash, self.last, self.commands.len());
        let mut waits = batch.waiting > 0;
        let judge = |data: &[u8]| {
            let command = machine::decode(data);
            let may_fail = command < SCRIPTED;
            let seen = format!("{SEEN} {position} {hash} {}", last[key(command)]);
            waits |= command % 7 == 2 && rng.chance(0.3);
            match mode {
                _ if waits => PrepareVerdict::Wait,
                _ if batch.full && may_fail && !command.is_multiple_of(3) => PrepareVerdict::Full,
                PrepareMode::Quota | PrepareMode::Never => PrepareVerdict::Log,
                // Like a UNIQUE constraint.
                _ if self.commands.contains(&command) => PrepareVerdict::Reject(seen),
                _ if may_fail && command % 23 == 5 => PrepareVerdict::Reply(seen.into()),
                _ if transactions && is_transactional(command) => PrepareVerdict::Reply(seen.into()),
                _ if may_fail && command % 3 == 1 && hash.is_multiple_of(2) => PrepareVerdict::Reject(seen),
                _ if spans && fragment_count(command, batch.format) > 0 => {
                    waits = true;
                    self.fragments.begin(command, hash)
                }
                _ => {
                    let rewritten = [data, &hash.to_le_bytes()].concat();
                    (hash, last[key(command)], position) = (mix(hash, command), command, position + 1);
                    PrepareVerdict::Rewrite(rewritten.into())
                }
            }
        };
        batch.proposals.iter().map(|proposal| &proposal.data[..]).map(judge).collect()
    }

    /// Checks that a logged command was prepared on the state that it is applied to.
    pub fn check_prepared(&self, node: u64, index: u64, data: &[u8]) {
        assert!(
            data.len() >= 16 && data.ends_with(&self.hash.to_le_bytes()),
            "VIOLATION: node {node} applies the command at {index} to another state than it was prepared on (S27)"
        );
    }
}

impl World {
    /// Checks the result if it is an answer without an entry, and ends its command. Returns whether it is one.
    pub fn ended_unlogged(&mut self, asked: Retry, result: &Result<Reply, Error>) -> bool {
        let seen = match result {
            Ok(Reply::Applied { data, .. }) if data.len() > 8 => String::from_utf8_lossy(data).into_owned(),
            Err(error) if error.code == ErrorCode::QuotaExceeded || error.message.starts_with(SEEN) => {
                let committed = error.committed_after(self.earlier_attempts(&asked));
                // A member that installs a snapshot reports its commands in flight as unknown. The oracle still
                // checks below that the command is never applied.
                let may_be_unknown = asked.once && asked.customer == 0 && error.index.is_none();
                assert!(
                    committed == Committed::No || (may_be_unknown && committed == Committed::Unknown),
                    "VIOLATION: a rejection is not final: {error:?} (S27)"
                );
                self.count(if error.index.is_some() { "rejections logged" } else { "rejections not logged" });
                // An unknown outcome is explained after a semicolon.
                error.message.split(';').next().unwrap_or_default().to_owned()
            }
            _ => return false,
        };
        let numbers = seen.strip_prefix(SEEN).unwrap_or_default().split_whitespace();
        if seen == IMMEDIATE {
            self.count("immediate answers");
        } else if let [position, hash, register] =
            numbers.map(|n| n.parse().expect("a number")).collect::<Vec<u64>>()[..]
        {
            self.oracle.saw_state(asked.command, position, hash);
            self.oracle.history.write_only_read(asked.command, register);
        }
        self.oracle.never(asked.command);
        if let Some(seat) = asked.seat {
            self.give_up(asked, seat);
        }
        true
    }
}
