//! The prepare step's interface to the state machine (S27, prepare step).

use std::fmt;

use bytes::Bytes;

use super::cluster::NodeId;
use super::disk::DiskRoom;
use crate::clock::Micros;

/// When the leader asks its state machine about commands before it logs them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PrepareMode {
    #[default]
    Never,
    /// While the state has reached its quota, and as `prepare_command_size` and `prepare_room` demand (S28, state quota).
    Quota,
    Always,
}

/// The number of bytes by which a rewritten command may exceed `max_proposal_size`.
pub const REWRITE_SLACK_BYTES: u64 = 4096;

/// A command that is not in the log yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub data: Bytes,
    /// The time left for the verdict. `None` if the caller has no deadline.
    pub timeout: Option<Micros>,
}

/// Commands for the leader's state machine to judge. A batch without commands tells it to discard everything that
/// earlier batches have left uncommitted.
#[derive(Clone, Debug, Default)]
pub struct PrepareBatch {
    pub id: u64,
    pub proposals: Vec<Proposal>,
    /// The time, version and format with which the accepted commands will be applied.
    pub time_us: u64,
    pub version: u32,
    pub format: u32,
    /// Whether the state has reached an enforced quota, or the disks lack room for these commands.
    pub full: bool,
    /// With [`PrepareMode::Always`], the disk space that the leader and a majority have (S38, disk space).
    pub disk: Option<DiskRoom>,
    /// Whether the leader is about to give up leadership. Only the open transaction may continue, and other commands must
    /// wait (S36, transactions).
    pub draining: bool,
    /// Whether a transaction was open when the leader changed or its work was discarded, so that its client may be about
    /// to repeat it. Only the first batch afterwards says so. It is a hint, which can be wrong either way.
    pub interrupted: bool,
    /// The number of older commands that got [`PrepareVerdict::Wait`], and are not in this batch.
    pub waiting: u64,
}

/// The state machine's decision on one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PrepareVerdict {
    Log,
    /// Logs these bytes instead.
    Rewrite(Bytes),
    /// Logs these bytes as a part of the command, and offers the command again, alone. All later commands of the batch
    /// must wait (S34, fragments).
    Fragment(Bytes),
    /// Returns this result without logging the command.
    Reply(Bytes),
    /// Fails the command with this text without logging it.
    Reject(String),
    /// Like `Reply` or `Reject`, but without confirming leadership. The command must prove that its caller has had a
    /// confirmed reply in the same open transaction (S36, transactions).
    Immediate(Result<Bytes, String>),
    /// Rejects the command because the state has reached its quota.
    Full,
    /// The same, with this text, for a command that would exceed a quota.
    OverQuota(String),
    /// Holds the command until [`MachineAnswer::Wake`](super::machine::MachineAnswer::Wake).
    Wait,
}

/// A command of a [`PrepareBatch`] whose application code the state machine has begun to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningCall {
    pub batch: u64,
    /// Its position among the batch's proposals.
    pub position: usize,
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlowCallState {
    Running,
    /// It is still running, and its node's application counts as hung.
    Stuck,
    /// It has ended after this long.
    Ended(Micros),
}

/// A call that has kept all other commands of a node waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowCall {
    pub node: NodeId,
    pub name: String,
    pub state: SlowCallState,
}

impl fmt::Display for SlowCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const ADVICE: &str = "move slow work out of the command";
        let SlowCall { node, name, state } = self;
        match state {
            SlowCallState::Running => {
                write!(f, "{name} is slow, and all commands on node {node} wait for it; {ADVICE}")
            }
            SlowCallState::Stuck => {
                write!(f, "{name} is stuck, and blocks node {node}; kill that node unless it recovers, and {ADVICE}")
            }
            SlowCallState::Ended(duration) => {
                write!(f, "{name} has blocked node {node} for {:.1} s; {ADVICE}", *duration as f64 / 1e6)
            }
        }
    }
}
