//! A state machine with transactions that span batches (S36, transactions).
//!
//! The number of a command decides whether it begins a transaction, which then lasts for a few batches. Meanwhile some
//! commands count as its statements, and all others wait.

use raftify_core::types::prepare::{PrepareBatch, PrepareVerdict};
use raftify_core::Rng;

use super::clients::SCRIPTED;
use super::machine::{self, key, Machine};
use super::preparing::{IMMEDIATE, SEEN};

#[derive(Default)]
pub struct Transaction {
    /// For how many more batches it stays open.
    pub batches: u64,
    /// Set by a scenario: the next command begins a transaction that does not end by itself.
    pub is_requested: bool,
    /// The number of batches that have reported an interrupted transaction.
    pub interruptions: u64,
}

impl Transaction {
    pub fn is_open(&self) -> bool {
        self.batches > 0
    }
}

pub fn is_statement(command: u64) -> bool {
    command.is_multiple_of(2)
}

/// Whether the command can begin a transaction, or succeed in one. Such a command is never logged, because a reply is
/// not final and a delayed copy must be harmless (S27).
pub fn is_transactional(command: u64) -> bool {
    command < SCRIPTED && command % 11 == 4
}

impl Machine {
    /// Returns the verdicts if the batch begins or continues a transaction.
    pub fn transact(&mut self, batch: &PrepareBatch, rng: &mut Rng) -> Option<Vec<PrepareVerdict>> {
        let commands: Vec<u64> = batch.proposals.iter().map(|proposal| machine::decode(&proposal.data)).collect();
        let transaction = &mut self.transaction;
        transaction.interruptions += u64::from(batch.interrupted);
        let Some(&first) = commands.first() else {
            transaction.batches = 0;
            return None;
        };
        if transaction.is_open() {
            transaction.batches -= 1;
            let succeeds =
                |command: u64| is_transactional(command) || (command >= SCRIPTED && !command.is_multiple_of(3));
            let judge = |command: u64| match (is_statement(command), succeeds(command)) {
                (false, _) => PrepareVerdict::Wait,
                (true, true) => PrepareVerdict::Immediate(Ok(IMMEDIATE.into())),
                (true, false) => PrepareVerdict::Immediate(Err(IMMEDIATE.into())),
            };
            return Some(commands.into_iter().map(judge).collect());
        }
        assert!(!batch.draining, "VIOLATION: a leader drains a transaction that is not open (S36)");
        let begins = transaction.is_requested || is_transactional(first);
        if !begins || batch.waiting > 0 || self.fragments.is_preparing() || self.commands.contains(&first) {
            return None;
        }
        transaction.batches = if std::mem::take(&mut transaction.is_requested) { u64::MAX } else { rng.range(1, 12) };
        let mut verdicts = vec![PrepareVerdict::Wait; commands.len()];
        let seen = format!("{SEEN} {} {} {}", self.commands.len(), self.hash, self.last[key(first)]);
        verdicts[0] = PrepareVerdict::Reply(seen.into());
        Some(verdicts)
    }
}
