//! The user's state machine: a list of the commands that it was given. A snapshot holds its whole
//! state.

use std::collections::VecDeque;

use raftify_core::types::machine::MachineRequest;

use super::fragments::Fragments;
use super::transactions::Transaction;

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
    /// The node whose bytes this state has since the switch, or 0 (see `switch`).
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

pub fn mix(hash: u64, value: u64) -> u64 {
    (hash ^ value).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29) ^ value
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
        let mut words = bytes.chunks_exact(8).map(decode);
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
}
