//! The user's state machine: a list of the commands that it was given. A snapshot holds its whole
//! state.
//!
//! It has a prepare step and a state quota (S27, S28), so its commands can fail on the leader.
//!
//! Commands can span entries (S34, fragments). The number of a command decides how many fragments it has. Each
//! fragment names its command, its position, and the state that it was prepared on.
//!
//! Transactions can span batches (S36, transactions). The number of a command decides whether it begins a
//! transaction, which then lasts for a few batches. Meanwhile some commands count as its statements, and all others
//! wait.

use std::collections::VecDeque;

use raftify_core::types::machine::{ApplyEntry, MachineRequest};
use raftify_core::types::prepare::{PrepareBatch, PrepareMode, PrepareVerdict};
use raftify_core::{FRAGMENT_FORMAT, Rng};

use super::draws::mix;

/// The commands of scenarios, and of the end of a run, are numbered from here on.
pub const SCRIPTED: u64 = 1 << 32;

/// Begins a fragment, in the place of a command's number.
const MARKER: u64 = u64::MAX;

pub const SEEN: &str = "seen";
/// The answer to a statement of a transaction. It may come from a deposed leader, so it names no state.
pub const IMMEDIATE: &str = "seen in a transaction";

pub const SWITCH_VERSION: u32 = 9;

#[derive(Default)]
pub struct Machine {
    pub applied: u64,
    pub commands: Vec<u64>,
    pub hash: u64,
    /// The newest command of each register.
    pub last: [u64; KEYS],
    /// Not 0 if the state was corrupted (see `integrity`).
    pub taint: u64,
    /// The index of the latest repair whose source this state descends from.
    pub repaired: u64,
    /// The node whose bytes this state has since the switch, or 0 (see `integrity`).
    pub layout: u64,
    pub fragments: Fragments,
    pub transaction: Transaction,
    pub queue: VecDeque<MachineRequest>,
    pub busy: bool,
    /// The states that it has reached in this life: (index, commands, hash, taint, origin).
    marks: Vec<(u64, usize, u64, u64, u64)>,
}

/// Marks a snapshot in which the taint and the repair follow the index.
const EXTENDED: u64 = 1 << 63;
const LAYOUT_SHIFT: u32 = 40;

/// The number of registers. Each command writes its number to one of them.
pub const KEYS: usize = 32;

pub fn key(command: u64) -> usize {
    (command % KEYS as u64) as usize
}

/// Whether the command raises an exception. It does so on every node alike.
pub fn raises(command: u64) -> bool {
    command % 17 == 3
}

/// Returns the bytes of a command: its number, and a padding that is derived from the number.
pub fn encode(command: u64, padding: usize) -> Vec<u8> {
    let mut data = command.to_le_bytes().to_vec();
    data.resize(8 + padding, command as u8);
    data
}

pub fn decode(data: &[u8]) -> u64 {
    u64::from_le_bytes(data[..8].try_into().expect("every command has its number"))
}

fn registers(commands: &[u64]) -> [u64; KEYS] {
    let mut last = [0; KEYS];
    commands.iter().for_each(|c| last[key(*c)] = *c);
    last
}

impl Machine {
    /// Applies one command. Returns its position, which is its result.
    pub fn apply(&mut self, index: u64, command: u64) -> u64 {
        self.applied = index;
        self.commands.push(command);
        self.last[key(command)] = command;
        self.hash = mix(self.hash, command);
        self.commands.len() as u64
    }

    /// Notes that a batch is done. A durable machine may have this state on its disk.
    pub fn reach(&mut self, index: u64) {
        let index = self.fragments.first_index().map_or(index, |first| first - 1);
        self.applied = index;
        self.marks.push((index, self.commands.len(), self.hash, self.taint, self.origin()));
    }

    /// Packs `layout` and `repaired` into one word.
    fn origin(&self) -> u64 {
        self.layout << LAYOUT_SHIFT | self.repaired
    }

    /// Returns the number of states that a durable machine may come back with: the one at the start
    /// of this life, and each that it has reached since.
    pub fn states(&self) -> u64 {
        self.marks.len().max(1) as u64
    }

    /// Returns the machine as it is after the end of its process. Its disk holds the newest state,
    /// or the one `lost` states before it.
    pub fn reopen(mut self, lost: u64) -> Self {
        let at = self.states() - 1 - lost;
        let Some((applied, commands, hash, taint, origin)) = self.marks.get(at as usize).copied() else {
            return Machine::default();
        };
        self.commands.truncate(commands);
        let last = registers(&self.commands);
        Machine {
            applied,
            hash,
            last,
            taint,
            repaired: origin % (1 << LAYOUT_SHIFT),
            layout: origin >> LAYOUT_SHIFT,
            marks: vec![(applied, commands, hash, taint, origin)],
            commands: self.commands,
            ..Machine::default()
        }
    }

    pub fn snapshot(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(8 * (self.commands.len() + 1));
        let head = match (self.taint, self.origin()) {
            (0, 0) => vec![self.applied],
            _ => vec![self.applied | EXTENDED, self.taint, self.origin()],
        };
        out.extend(head.iter().flat_map(|word| word.to_le_bytes()));
        self.commands.iter().for_each(|c| out.extend_from_slice(&c.to_le_bytes()));
        out
    }

    pub fn restore(&mut self, bytes: &[u8]) {
        let mut words = bytes.as_chunks::<8>().0.iter().map(|word| decode(word));
        let first = words.next().unwrap_or(0);
        let mut extension = || if first & EXTENDED == 0 { 0 } else { words.next().unwrap_or(0) };
        (self.applied, self.taint) = (first & !EXTENDED, extension());
        let origin = extension();
        (self.layout, self.repaired) = (origin >> LAYOUT_SHIFT, origin % (1 << LAYOUT_SHIFT));
        self.commands = words.collect();
        self.hash = self.commands.iter().fold(0, |hash, command| mix(hash, *command));
        self.last = registers(&self.commands);
        self.marks.clear();
        self.fragments.staged.clear();
        self.reach(self.applied);
    }

    /// Returns the verdict if the batch continues a command that has fragments. A few such commands fail halfway.
    pub fn continue_fragments(&mut self, batch: &PrepareBatch, rng: &mut Rng) -> Option<PrepareVerdict> {
        let (command, count) = self.fragments.prepared.take().filter(|_| !batch.proposals.is_empty())?;
        let offered: Vec<u64> = batch.proposals.iter().map(|proposal| decode(&proposal.data)).collect();
        assert_eq!(offered, [command], "VIOLATION: a command with fragments is neither continued nor discarded (S34)");
        Some(if command < SCRIPTED && rng.chance(0.03) {
            PrepareVerdict::Reject(format!("{SEEN} {} {} {}", self.commands.len(), self.hash, self.last[key(command)]))
        } else if count < fragment_count(command, batch.format) {
            self.fragments.prepared = Some((command, count + 1));
            PrepareVerdict::Fragment(fragment(command, count, self.hash).into())
        } else {
            PrepareVerdict::Rewrite([&batch.proposals[0].data[..], &self.hash.to_le_bytes()].concat().into())
        })
    }

    /// Stages a fragment or drops the staged ones, and returns true. For a command, checks that exactly its own fragments
    /// are staged, and returns false.
    pub fn stage(&mut self, node: u64, entry: &ApplyEntry, data: &[u8], format: u32) -> bool {
        let (index, staged) = (entry.index, &mut self.fragments.staged);
        if data.is_empty() || decode(data) == MARKER {
            assert!(!entry.wanted && entry.token == 0, "VIOLATION: the fragment at {index} has a result (S34)");
            match data.is_empty() {
                true => staged.clear(),
                false => staged.push((index, data.to_vec())),
            }
            return true;
        }
        let command = decode(data);
        let expected = (0..fragment_count(command, format)).map(|position| fragment(command, position, self.hash));
        assert!(
            staged.drain(..).map(|(_, data)| data).eq(expected),
            "VIOLATION: node {node} applies the command at {index} with other fragments than its own (S34)"
        );
        false
    }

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
            let command = decode(data);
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

    /// Returns the verdicts if the batch begins or continues a transaction.
    pub fn transact(&mut self, batch: &PrepareBatch, rng: &mut Rng) -> Option<Vec<PrepareVerdict>> {
        let commands: Vec<u64> = batch.proposals.iter().map(|proposal| decode(&proposal.data)).collect();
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

#[derive(Default)]
pub struct Fragments {
    /// On the leader, the command that has fragments, and how many of them were handed out.
    prepared: Option<(u64, u64)>,
    /// The index and the bytes of each staged fragment.
    pub staged: Vec<(u64, Vec<u8>)>,
}

pub fn fragment_count(command: u64, format: u32) -> u64 {
    match format >= FRAGMENT_FORMAT && command.is_multiple_of(5) {
        true => 1 + command / 5 % 6,
        false => 0,
    }
}

fn fragment(command: u64, position: u64, hash: u64) -> Vec<u8> {
    [MARKER, command, position, hash].iter().flat_map(|word| word.to_le_bytes()).collect()
}

impl Fragments {
    pub fn first_index(&self) -> Option<u64> {
        self.staged.first().map(|(index, _)| *index)
    }

    pub fn is_preparing(&self) -> bool {
        self.prepared.is_some()
    }

    pub fn begin(&mut self, command: u64, hash: u64) -> PrepareVerdict {
        self.prepared = Some((command, 1));
        PrepareVerdict::Fragment(fragment(command, 0, hash).into())
    }
}

/// The fault of a state machine that differs from the others. The cluster has to detect it (S17, divergence).
#[derive(Clone, Debug)]
pub struct Lie {
    /// The fault strikes at each command from this index on.
    pub from: u64,
    /// If set, the machine raises where the others do not, or the other way round. Otherwise only
    /// the bytes of its results differ.
    pub raises: bool,
    /// The index of the first command at which the fault struck.
    pub told: Option<u64>,
}

impl Lie {
    pub fn strikes(&mut self, index: u64) -> bool {
        if index >= self.from {
            self.told.get_or_insert(index);
        }
        index >= self.from
    }
}

/// What the process and its code add to the state machine, for doubtful rejections (S17, divergence).
#[derive(Default)]
pub struct Store {
    pub code_id: u64,
    /// Whether its connection is closed, so that it rejects every command doubtfully.
    pub is_closed: bool,
    /// Whether the scenario allows the node to stop as diverged.
    pub may_diverge: bool,
}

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
