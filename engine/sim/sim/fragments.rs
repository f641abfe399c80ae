//! Commands that span entries (S34, fragments): the state machine's side, and the checks of what it is given.
//!
//! The number of a command decides how many fragments it has. Each fragment names its command, its position, and the
//! state that it was prepared on.

use raftify_core::types::machine::ApplyEntry;
use raftify_core::types::prepare::{PrepareBatch, PrepareVerdict};
use raftify_core::Rng;
use raftify_core::FRAGMENT_FORMAT;

use super::clients::SCRIPTED;
use super::machine::{self, key, Machine};
use super::preparing::SEEN;

/// Begins a fragment, in the place of a command's number.
const MARKER: u64 = u64::MAX;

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

impl Machine {
    /// Returns the verdict if the batch continues a command that has fragments. A few such commands fail halfway.
    pub fn continue_fragments(&mut self, batch: &PrepareBatch, rng: &mut Rng) -> Option<PrepareVerdict> {
        let (command, count) = self.fragments.prepared.take().filter(|_| !batch.proposals.is_empty())?;
        let offered: Vec<u64> = batch.proposals.iter().map(|proposal| machine::decode(&proposal.data)).collect();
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
        if data.is_empty() || machine::decode(data) == MARKER {
            assert!(!entry.wanted && entry.token == 0, "VIOLATION: the fragment at {index} has a result (S34)");
            match data.is_empty() {
                true => staged.clear(),
                false => staged.push((index, data.to_vec())),
            }
            return true;
        }
        let command = machine::decode(data);
        let expected = (0..fragment_count(command, format)).map(|position| fragment(command, position, self.hash));
        assert!(
            staged.drain(..).map(|(_, data)| data).eq(expected),
            "VIOLATION: node {node} applies the command at {index} with other fragments than its own (S34)"
        );
        false
    }
}
