//! What a node stores and reports about the releases of its application (S48, canary), and about a state that
//! differs from the majority's.

use crate::types::ids::NodeId;

/// The setting `code_id`. It is 0 for an application without one, and for raftify up to 0.6.0.
pub type ReleaseId = u64;

/// How many releases a directory remembers.
const MAX_RELEASES: usize = 32;

/// Whether `one` is known to come before `other` in this order of releases.
pub(crate) fn precedes(order: &[ReleaseId], one: ReleaseId, other: ReleaseId) -> bool {
    let Some(position) = order.iter().position(|id| *id == other) else { return false };
    one == 0 || order.iter().take(position).any(|id| *id == one)
}

/// A part of the directory's identity, so it is stored atomically with the log.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ReleaseRecord {
    /// The releases in the order in which this node first saw them, here or on another member.
    #[prost(fixed64, repeated, tag = "1")]
    pub order: Vec<ReleaseId>,
    /// The release that a difference is attributed to. That is the running one, except that a withdrawn release stays
    /// until the state has been compared or replaced.
    #[prost(fixed64, tag = "2")]
    pub state_release: ReleaseId,
    /// The commit index when that release took over.
    #[prost(uint64, tag = "3")]
    pub since_index: u64,
    /// What that release has edited, for the error.
    #[prost(string, tag = "4")]
    pub edits: String,
    /// Whether the state has a difference that an upgrade cannot have caused.
    #[prost(bool, tag = "5")]
    pub has_unrelated_difference: bool,
    /// Whether the directory began empty, and has yet to learn the majority's release.
    #[prost(bool, tag = "6")]
    pub is_new: bool,
    #[prost(message, optional, tag = "7")]
    pub invalid: Option<InvalidState>,
    /// The index of the last snapshot that replaced an invalid state. Earlier snapshots and differences do not count.
    #[prost(uint64, tag = "8")]
    pub healed_index: u64,
    /// The releases that have run here since the state was last found equal or replaced, oldest first.
    #[prost(message, repeated, tag = "9")]
    pub writers: Vec<Writer>,
    /// Whether several releases can have made the state invalid.
    #[prost(bool, tag = "10")]
    pub has_several_suspects: bool,
    /// What the release before [`Self::state_release`] has edited.
    #[prost(string, tag = "11")]
    pub previous_edits: String,
    /// Set from a difference with an agreeing majority until a repair (S25, state digests).
    #[prost(message, optional, tag = "12")]
    pub outvoted: Option<InvalidState>,
    /// The index of the last snapshot from a leader. Earlier differences describe the state that it has replaced.
    #[prost(uint64, tag = "13")]
    pub received_index: u64,
}

/// A release that may have changed the state.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Writer {
    #[prost(fixed64, tag = "1")]
    pub release: ReleaseId,
    /// The commit index when it first ran on this state.
    #[prost(uint64, tag = "2")]
    pub since_index: u64,
}

impl ReleaseRecord {
    pub fn is_invalid(&self) -> bool {
        self.invalid.is_some()
    }

    /// Whether the state is invalid or outvoted.
    pub fn withholds_state(&self) -> bool {
        self.is_invalid() || self.outvoted.is_some()
    }

    /// Whether this release is known to be older than [`Self::state_release`].
    pub(crate) fn is_earlier(&self, release: ReleaseId) -> bool {
        precedes(&self.order, release, self.state_release)
    }

    /// Adds a release as the newest one, unless it is known.
    pub(crate) fn note(&mut self, release: ReleaseId) {
        if release == 0 || self.order.contains(&release) {
            return;
        }
        if self.order.len() >= MAX_RELEASES {
            let oldest = self.order.iter().copied().find(|id| *id != self.state_release);
            self.order.retain(|id| Some(*id) != oldest);
            self.writers.retain(|writer| Some(writer.release) != oldest);
        }
        self.order.push(release);
    }

    pub(crate) fn note_writer(&mut self, release: ReleaseId, since_index: u64) {
        if release != 0 && self.writers.iter().all(|writer| writer.release != release) {
            self.writers.push(Writer { release, since_index });
        }
    }
}

/// The difference for which a node is held back.
#[derive(Clone, PartialEq, Eq, prost::Message, serde::Serialize, serde::Deserialize)]
pub struct InvalidState {
    #[prost(string, tag = "1")]
    pub label: String,
    /// The index at which the states were compared.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The members that agreed with each other. For a canary, they are on an earlier release.
    #[prost(uint64, repeated, tag = "3")]
    pub majority: Vec<NodeId>,
}

/// A part of a member's report.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ReleaseReport {
    #[prost(fixed64, tag = "1")]
    pub running: ReleaseId,
    #[prost(fixed64, tag = "2")]
    pub state_release: ReleaseId,
    #[prost(fixed64, repeated, tag = "3")]
    pub order: Vec<ReleaseId>,
    /// Whether the member withholds its state, as a canary or because it is outvoted.
    #[prost(bool, tag = "4")]
    pub is_invalid: bool,
    /// Whether the leader should compare the states promptly.
    #[prost(bool, tag = "5")]
    pub wants_comparison: bool,
    #[prost(uint64, tag = "6")]
    pub healed_index: u64,
}

#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct CanaryStatus {
    #[serde(flatten)]
    pub difference: InvalidState,
    /// Whether the node runs another release now, and so replaces its state.
    pub healing: bool,
}
