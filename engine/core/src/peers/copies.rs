//! Detects a copy of a member's directory that runs beside its original (S50, running copies).
//!
//! A handshake cannot tell a copy from a member that has restarted or moved: each has the member's directory and a new
//! start number. So the handshake waits for a *probe*, which asks who answers at the member's recorded address.
//!
//! ```text
//!  a new start ──probe──► another start of the same directory answers ──► refused from now on
//!                     └─► this start or another node answers, or none does ──► admitted
//! ```
//!
//! The probe begins after the handshake has arrived. So if another start answers it, either both processes run, or
//! the one that sent the handshake has ended, and refusing it does no harm.

use std::collections::{BTreeMap, VecDeque};

use crate::types::cluster::NodeId;

/// The maximum number of refused starts that are remembered for one member.
const MAX_REFUSED: usize = 16;

/// A request to find out which process answers at an address. Pass the result to [`Core::probed`](crate::Core::probed).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub member: NodeId,
    pub addr: String,
}

/// What to do with a handshake.
#[derive(Debug, PartialEq, Eq)]
pub enum Screening {
    /// Handle it now.
    Ready,
    /// Screen it again when a probe has ended.
    Wait,
    /// Start this probe, and wait.
    Probe(Probe),
}

/// A start of a member, and the address at which its original is expected.
struct Claim {
    start: u64,
    original_addr: String,
}

#[derive(Default)]
struct Starts {
    admitted: Option<u64>,
    probing: Option<Claim>,
    /// A copy stays refused, so that it cannot take over while its original restarts.
    refused: VecDeque<Claim>,
}

/// What the probes have shown about each member's starts.
#[derive(Default)]
pub(crate) struct Copies {
    members: BTreeMap<NodeId, Starts>,
}

impl Copies {
    /// Screens a handshake from this start of a member whose recorded address is `addr`.
    pub fn screen(&mut self, member: NodeId, start: u64, addr: &str) -> Screening {
        let is_refused = self.original_of(member, start).is_some();
        let starts = self.members.entry(member).or_default();
        if is_refused || starts.admitted == Some(start) {
            return Screening::Ready;
        }
        // A probe that has begun already proves nothing about a start that arrived after it.
        if starts.probing.is_some() {
            return Screening::Wait;
        }
        starts.probing = Some(Claim { start, original_addr: addr.to_owned() });
        Screening::Probe(Probe { member, addr: addr.to_owned() })
    }

    /// Ends a member's probe. `answering` is the start of its directory that has answered, if any. Returns whether the
    /// probe has found a copy.
    pub fn probed(&mut self, member: NodeId, answering: Option<u64>) -> bool {
        let Some(starts) = self.members.get_mut(&member) else { return false };
        let Some(claim) = starts.probing.take() else { return false };
        let original = answering.unwrap_or(claim.start);
        starts.admitted = Some(original);
        if original == claim.start {
            return false;
        }

        if starts.refused.len() >= MAX_REFUSED {
            starts.refused.pop_front();
        }
        starts.refused.push_back(claim);
        true
    }

    /// Returns the address at which the original has answered, if this start is a copy.
    pub fn original_of(&self, member: NodeId, start: u64) -> Option<&str> {
        let refused = &self.members.get(&member)?.refused;
        refused.iter().find(|claim| claim.start == start).map(|claim| claim.original_addr.as_str())
    }
}

/// The message for a copy, and for the members that refuse it.
pub(crate) fn is_a_copy(id: NodeId, original_addr: &str) -> String {
    format!(
        "a copy of the directory of node {id} was started while its original is running at {original_addr}, so the \
         copy cannot participate. To run a second cluster with the same data, take a backup with raftify_cli snapshot \
         save, and create new directories with raftify_cli snapshot restore. To move the node instead, delete the \
         copy, stop the original, and then copy its directory again. If the original is lost by \
         then, see raftify_cli member replace --help"
    )
}
