//! The request, the steps and the status of an erasure (S58, erasure).

use std::collections::BTreeMap;

use crate::types::ids::NodeId;

/// The data of an erasure's entry.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ErasureOptions {
    /// Whether the members also delete the states that they have saved in `backups/`.
    #[prost(bool, tag = "1")]
    pub deletes_saved_states: bool,
    /// Whether they delete entries that an archiver has yet to read.
    #[prost(bool, tag = "2")]
    pub skips_archiver: bool,
}

/// The latest erasure, as the cluster state keeps it. It includes all earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Erasure {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The index of the latest erasure that deletes saved states, or 0.
    #[prost(uint64, tag = "2")]
    pub saved_states_index: u64,
    #[prost(bool, tag = "3")]
    pub skips_archiver: bool,
}

impl Erasure {
    /// Returns the erasure after an entry at `index`.
    pub(crate) fn followed_by(self, index: u64, options: ErasureOptions) -> Self {
        let saved_states_index = if options.deletes_saved_states { index } else { self.saved_states_index };
        Erasure { index, saved_states_index, skips_archiver: options.skips_archiver }
    }
}

/// What the host does with the node's files. Each step can be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErasureStep {
    /// The log stops writing to its present files. The host then calls [`Core::log_sealed`](crate::Core::log_sealed).
    Seal,
    /// The log removes all bytes of its compacted entries. The host then deletes the earlier snapshots, and the saved
    /// states if it is asked to, and calls [`Core::files_purged`](crate::Core::files_purged).
    Purge(Erasure),
}

/// How far a member has got.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ErasureReport {
    /// The latest erasure that it has finished, or 0.
    #[prost(uint64, tag = "1")]
    pub erased_index: u64,
    /// Why it cannot continue, and what to do about it.
    #[prost(string, optional, tag = "2")]
    pub obstacle: Option<String>,
    /// The paths of its saved states.
    #[prost(string, repeated, tag = "3")]
    pub saved_states: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct ErasureStatus {
    pub index: u64,
    /// The members that have not confirmed it.
    pub waiting_for: Vec<NodeId>,
    /// The unconfirmed members that this node cannot reach.
    pub absent: Vec<NodeId>,
    /// Why some of the others cannot continue.
    pub obstacles: BTreeMap<NodeId, String>,
    /// The saved states that remain, by member.
    pub saved_states: BTreeMap<NodeId, Vec<String>>,
    /// Whether the state machine has files of its own, which an erasure does not change.
    pub has_store_files: bool,
}
