//! Acts: the requests of clients and operators, and the faults, each with everything that is needed
//! to repeat it. A run is determined by its seed, its profile and its list of acts (S20, separate
//! random streams).

use raftify_core::types::request::MemberChange;
use serde::{Deserialize, Serialize};

use super::files::Spoil;
use super::units::MILLI;

/// A [`MemberChange`] as it is stored in a script.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Alter {
    Add { id: u64, addr: String, learner: bool },
    Promote(u64),
    Demote(u64),
    Remove(u64),
    Address { id: u64, addr: String },
}

impl Alter {
    pub fn change(&self) -> MemberChange {
        match self {
            Alter::Add { id, addr, learner } => MemberChange::Add { id: *id, addr: addr.clone(), learner: *learner },
            Alter::Promote(id) => MemberChange::Promote { id: *id },
            Alter::Demote(id) => MemberChange::Demote { id: *id },
            Alter::Remove(id) => MemberChange::Remove { id: *id },
            Alter::Address { id, addr } => MemberChange::UpdateAddress { id: *id, addr: addr.clone() },
        }
    }
}

pub type Timeout = Option<u64>;

/// Something that comes from outside the cluster. Times are in microseconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Act {
    // ---- clients
    /// A client proposes `count` commands, the first with the number `first`. A command that is
    /// certainly not done is proposed again, up to `retries` times.
    Propose {
        node: u64,
        first: u64,
        count: u64,
        padding: u64,
        timeout: Timeout,
        retries: u64,
        /// The number of the client that sends the commands in a session, again and again. 0 means
        /// that there is no session.
        #[serde(default)]
        customer: u64,
        /// Whether the node sends the commands in a session of its own.
        #[serde(default)]
        once: bool,
    },
    /// A node proposes commands that the leader admits together (S39, admission).
    ProposeBatch {
        node: u64,
        first: u64,
        count: u64,
    },
    Read {
        node: u64,
        timeout: Timeout,
    },
    /// The clients that wait at this node go away and never look at the answers.
    Cancel {
        node: u64,
    },
    Snapshot {
        node: u64,
        timeout: Timeout,
    },
    Transfer {
        node: u64,
        to: Option<u64>,
        timeout: Timeout,
    },
    StepDown {
        node: u64,
        timeout: Timeout,
    },
    /// A new machine gets an id and starts.
    Reserve {
        node: u64,
        addr: String,
        timeout: Timeout,
    },
    Join {
        node: u64,
        joiner: u64,
        learner: bool,
        timeout: Timeout,
    },
    Change {
        node: u64,
        changes: Vec<Alter>,
        timeout: Timeout,
    },
    Leave {
        node: u64,
        timeout: Timeout,
    },
    /// The machine of a lost member joins again, from the same address: it gets an id from `node`
    /// and an empty directory.
    Rejoin {
        node: u64,
        lost: u64,
        timeout: Timeout,
    },
    /// The log is told the node's new address. Once that request has ended, with any outcome, the
    /// node moves there.
    Move {
        node: u64,
        moves: u64,
        addr: String,
        timeout: Timeout,
    },

    /// A version of the state machine is to come into force.
    SetVersion {
        node: u64,
        version: u32,
        timeout: Timeout,
    },

    /// The members are to compare their states now.
    Verify {
        node: u64,
    },
    /// The state of `source` is to replace all others.
    Repair {
        node: u64,
        source: u64,
    },
    /// The application changes its state outside the log, without any effect on results.
    Corrupt {
        node: u64,
    },

    // ---- faults
    /// The process ends and the page cache stays, or the power fails and everything that was not
    /// synced is lost. The node is up again after `down`.
    Crash {
        node: u64,
        power: bool,
        down: u64,
    },
    /// The node is closed in order, and its process ends. The node is up again after `down`.
    Close {
        node: u64,
        down: u64,
    },
    /// The node begins a graceful stop after `after`. It is up again `down` after the end of that stop.
    Stop {
        node: u64,
        after: u64,
        down: u64,
    },
    /// The process ends and is started again after `down`. The power fails `between` after the
    /// process ended, and the node is down for `down` again.
    CrashTwice {
        node: u64,
        between: u64,
        down: u64,
    },
    /// Nothing passes along these links for `long`. This happens `times` times, with `gap` between.
    Cut {
        links: Vec<(u64, u64)>,
        long: u64,
        gap: u64,
        times: u64,
        breaks: bool,
    },
    /// The next `count` nodes that are elected are cut off at the moment of their election.
    CutLeaders {
        count: u64,
        long: u64,
    },
    /// Connections of a node break without a cause.
    Break {
        node: u64,
        both: bool,
    },
    /// The connections between this node and these peers are reset, and new ones are refused for `long`.
    Reset {
        node: u64,
        peers: Vec<u64>,
        long: u64,
    },
    /// The bulk messages of this node pass at `rate` bytes a millisecond on each stream, and at
    /// most `room` bytes wait on it.
    Narrow {
        node: u64,
        rate: u64,
        room: u64,
        long: u64,
    },
    BreakSnapshots {
        count: u64,
    },
    Pause {
        node: u64,
        long: u64,
    },
    /// For `long`, the application's event loop is blocked for nine tenths of each `period`.
    Stall {
        node: u64,
        period: u64,
        long: u64,
    },
    /// The same for the whole process.
    Freeze {
        node: u64,
        period: u64,
        long: u64,
    },
    /// These links drop large packets for `long`, as with a wrong MTU.
    DropLarge {
        links: Vec<(u64, u64)>,
        long: u64,
    },
    /// No sync ends for `long`.
    Hang {
        node: u64,
        long: u64,
    },
    /// Each sync takes longer by `by`, for `long`.
    SlowDisk {
        node: u64,
        by: u64,
        long: u64,
    },
    /// The next sync fails: the node stops permanently (S10, stop after a failed write), and is
    /// started again after `down`.
    FailSync {
        node: u64,
        down: u64,
    },
    /// Nothing can be appended for `long`. The writer waits for room, or the node stops and is
    /// started again after `long`. A small disk is instead filled by another process, completely if `stops` is set.
    Full {
        node: u64,
        long: u64,
        stops: bool,
    },
    /// A bit of the log turns. The node stops permanently when it reads that bit.
    Flip {
        node: u64,
    },
    /// The power fails, and the file of the snapshot that the log names is damaged. With `all`, the
    /// older files are damaged as well. The node is up again after `down` if another snapshot can
    /// stand in; otherwise it is lost.
    SpoilSnapshot {
        node: u64,
        how: Spoil,
        all: bool,
        down: u64,
    },
    /// The node is closed, and started again after `down` with a program that knows these versions of
    /// the state machine.
    Deploy {
        node: u64,
        versions: Vec<u32>,
        down: u64,
    },
    /// The node is closed, and started again after `down` with a release that supports the library
    /// formats up to `format`.
    Release {
        node: u64,
        format: u32,
        down: u64,
    },
    /// The directory is lost for good.
    Wipe {
        node: u64,
    },
    /// The whole cluster is stopped, and comes up after `down` at other addresses, which are in the
    /// `peers` of every node.
    MoveAll {
        down: u64,
    },
    /// The directory is copied as it is now. This copy replaces an earlier one.
    Copy {
        node: u64,
    },
    /// The power fails, and the copy replaces the directory. The node is up again after `down`.
    PutBack {
        node: u64,
        down: u64,
    },
    /// The wall clock of these nodes jumps.
    Jump {
        nodes: Vec<u64>,
        wall: u64,
    },
    /// The state machine takes longer by `by` for each request, for `long`.
    SlowMachine {
        node: u64,
        by: u64,
        long: u64,
    },
    /// The state machine gives up at its next request: the node stops, and is started again after `down`.
    FailMachine {
        node: u64,
        down: u64,
    },
}

impl Act {
    pub fn is_fault(&self) -> bool {
        !matches!(
            self,
            Act::Propose { .. }
                | Act::ProposeBatch { .. }
                | Act::Read { .. }
                | Act::Cancel { .. }
                | Act::Snapshot { .. }
                | Act::Transfer { .. }
                | Act::StepDown { .. }
                | Act::Reserve { .. }
                | Act::Join { .. }
                | Act::Change { .. }
                | Act::Leave { .. }
                | Act::Rejoin { .. }
                | Act::Move { .. }
                | Act::SetVersion { .. }
                | Act::Verify { .. }
                | Act::Repair { .. }
                | Act::Corrupt { .. }
        )
    }

    /// Returns smaller acts of the same kind, for shrinking.
    pub fn smaller(&self) -> Vec<Act> {
        let half = |of: u64| (of > MILLI).then_some(of / 2);
        let mut out = Vec::new();
        let mut try_with = |change: &dyn Fn(&mut Act) -> bool| {
            let mut act = self.clone();
            if change(&mut act) && act != *self {
                out.push(act);
            }
        };
        try_with(&|act| match act {
            Act::Propose { count, .. } if *count > 1 => {
                *count /= 2;
                true
            }
            Act::Propose { padding, .. } if *padding > 0 => {
                *padding = 0;
                true
            }
            Act::Cut { times, .. } if *times > 1 => {
                *times = 1;
                true
            }
            Act::Cut { links, .. } if links.len() > 1 => {
                links.truncate(links.len() / 2);
                true
            }
            Act::Change { changes, .. } if changes.len() > 1 => {
                changes.truncate(1);
                true
            }
            _ => false,
        });
        try_with(&|act| match act {
            Act::Propose { retries, .. } if *retries > 0 => {
                *retries = 0;
                true
            }
            Act::Propose { customer, .. } if *customer > 0 => {
                *customer = 0;
                true
            }
            Act::Propose { once, .. } if *once => {
                *once = false;
                true
            }
            Act::Cut { links, .. } if links.len() > 1 => {
                links.drain(..links.len() / 2);
                true
            }
            Act::Crash { down: long, .. }
            | Act::MoveAll { down: long }
            | Act::Close { down: long, .. }
            | Act::Stop { down: long, .. }
            | Act::Deploy { down: long, .. }
            | Act::Release { down: long, .. }
            | Act::SpoilSnapshot { down: long, .. }
            | Act::PutBack { down: long, .. }
            | Act::CrashTwice { down: long, .. }
            | Act::Pause { long, .. }
            | Act::Stall { long, .. }
            | Act::Freeze { long, .. }
            | Act::DropLarge { long, .. }
            | Act::Reset { long, .. }
            | Act::Narrow { long, .. }
            | Act::Hang { long, .. }
            | Act::Full { long, .. }
            | Act::SlowDisk { long, .. }
            | Act::SlowMachine { long, .. }
            | Act::FailSync { down: long, .. }
            | Act::CutLeaders { long, .. }
            | Act::FailMachine { down: long, .. } => match half(*long) {
                Some(less) => {
                    *long = less;
                    true
                }
                None => false,
            },
            _ => false,
        });
        try_with(&|act| match act {
            Act::Cut { long, .. } => match half(*long) {
                Some(less) => {
                    *long = less;
                    true
                }
                None => false,
            },
            _ => false,
        });
        out
    }
}

/// An act and its time, in microseconds of the world's clock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    pub at: u64,
    pub act: Act,
}
