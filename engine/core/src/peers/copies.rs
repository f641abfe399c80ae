//! Detects a copy of a member's directory that runs beside its original (S50, running copies).
//!
//! A handshake cannot tell a copy from a member that has restarted or moved: each has the member's directory and a new
//! start number. So the handshake waits for a *probe*, which asks who answers at the member's recorded address.
//!
//! ```text
//!  a new start ──probe──► another start of the same directory answers ──► refused, until it proves to be the original
//!                     └─► this start or another node answers, or none does ──► admitted
//! ```
//!
//! The probe begins after the handshake has arrived. So if another start answers it, either both processes run, or
//! the one that sent the handshake has ended, and refusing it does no harm. [`super::original`] decides between the two.

use std::collections::{BTreeMap, VecDeque};

use crate::types::cluster::NodeId;
use crate::types::roll_call::History;
use crate::types::wire::Hello;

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

/// A process that counts as the original of a member's directory.
#[derive(Clone)]
pub(crate) struct Original {
    pub start: u64,
    pub addr: String,
    pub history: Option<Box<History>>,
}

impl Original {
    /// The process that has sent this `Hello` from `addr`.
    pub fn at(addr: &str, hello: &Hello) -> Self {
        Original { start: hello.start, addr: addr.to_owned(), history: hello.history.clone() }
    }
}

struct Refusal {
    start: u64,
    original: Original,
    is_reported: bool,
}

#[derive(Default)]
struct Starts {
    admitted: Option<u64>,
    probing: Option<u64>,
    /// A copy stays refused, so that it cannot take over while its original restarts.
    refused: VecDeque<Refusal>,
}

impl Starts {
    fn refuse(&mut self, start: u64, original: Original) {
        self.admitted = Some(original.start);
        if self.refused.len() >= MAX_REFUSED {
            self.refused.pop_front();
        }
        self.refused.push_back(Refusal { start, original, is_reported: false });
    }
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
        starts.probing = Some(start);
        Screening::Probe(Probe { member, addr: addr.to_owned() })
    }

    /// Ends a member's probe. `answering` is the process of its directory that has answered, if any.
    pub fn probed(&mut self, member: NodeId, answering: Option<Original>) {
        let Some(starts) = self.members.get_mut(&member) else { return };
        let Some(start) = starts.probing.take() else { return };
        match answering {
            Some(original) if original.start != start => starts.refuse(start, original),
            _ => starts.admitted = Some(start),
        }
    }

    /// Returns the process for which this start is refused, if it is.
    pub fn original_of(&self, member: NodeId, start: u64) -> Option<&Original> {
        let refused = &self.members.get(&member)?.refused;
        refused.iter().find(|refusal| refusal.start == start).map(|refusal| &refusal.original)
    }

    /// Admits a refused start that has proved to be the original, and refuses the other process instead.
    pub fn overturn(&mut self, member: NodeId, original: Original) {
        let Some(starts) = self.members.get_mut(&member) else { return };
        let position = starts.refused.iter().position(|refusal| refusal.start == original.start);
        if let Some(overturned) = position.and_then(|position| starts.refused.remove(position)) {
            starts.refuse(overturned.original.start, original);
        }
    }

    /// Marks the refusal of this start as reported. Returns whether it was not before.
    pub fn mark_reported(&mut self, member: NodeId, start: u64) -> bool {
        let Some(starts) = self.members.get_mut(&member) else { return false };
        let refusal = starts.refused.iter_mut().find(|refusal| refusal.start == start);
        refusal.is_some_and(|refusal| !std::mem::replace(&mut refusal.is_reported, true))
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

/// The message for a directory that its member has left, and for the members that refuse it.
pub(crate) fn is_an_old_directory(id: NodeId, old_addr: &str, original_addr: &str) -> String {
    format!(
        "node {id} was started at {old_addr} from an older copy of its directory, while it is running at \
         {original_addr}, so that copy cannot participate. If the node has moved, disable its service on the old \
         machine, and delete the directory there. To run a second cluster with the same data, take a backup with \
         raftify_cli snapshot save, and create new directories with raftify_cli snapshot restore"
    )
}

/// The message for a node that finds an old directory, or its original, at an address that it has left behind.
pub(crate) fn former_address_is_in_use(id: NodeId, former_addr: &str) -> String {
    format!(
        "another process runs the directory of node {id} at {former_addr}, which this node has moved from. If the \
         cluster has moved, stop that process, delete its directory, and start this node again. If this node belongs \
         to a copy of that cluster, remove the original's addresses from peers; create second clusters with \
         raftify_cli snapshot restore"
    )
}

/// The warning of a node that a member takes for a copy, if the node has no proof of that itself.
pub(crate) fn is_taken_for_a_copy(id: NodeId, other_addr: &str) -> String {
    format!(
        "it takes the process at {other_addr} for node {id}. If this node has moved from there, stop that process, \
         and delete its directory. If both belong to a copy of this cluster, remove their addresses from peers, and \
         create second clusters with raftify_cli snapshot restore"
    )
}
