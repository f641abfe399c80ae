//! The state of one machine, and of the process on it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raftify_core::types::cluster::ClusterState;
use raftify_core::types::machine::{BatchTime, MachineAnswer};
use raftify_core::types::machine_version::MachineVersion;
use raftify_core::types::request::Ticket;
use raftify_core::{Config, Core};

use super::act::Act;
use super::disk::{Disk, Image};
use super::files::Files;
use super::links::Stream;
use super::machine::{Lie, Machine, Store};
use super::oracle::Shadow;
use super::profile::RESERVE_BYTES;

/// A period in which a node has regularly heard from the leader of a term, and was not refused by it.
#[derive(Clone, Copy)]
pub struct Contact {
    pub(super) leader: u64,
    pub(super) term: u64,
    pub(super) since: u64,
    pub(super) last: u64,
}

/// Something is blocked for the first nine tenths of each period.
#[derive(Clone, Copy, Default)]
pub struct Blocks {
    since: u64,
    period: u64,
    until: u64,
}

impl Blocks {
    /// Returns the block that is in progress.
    pub fn at(self, now: u64) -> Option<std::ops::Range<u64>> {
        let start = now - (now - self.since).checked_rem(self.period)?;
        Some(start..self.until.min(start + self.period * 9 / 10)).filter(|block| block.contains(&now))
    }
}

pub struct Host {
    pub addr: String,
    /// The founding members that the node was first started with. If there are none, the node has
    /// to be joined.
    pub founding: ClusterState,
    /// The `peers` of the next start.
    pub given: BTreeMap<u64, String>,
    pub disk: Disk,
    /// The state on the own disk of a durable state machine, while no process runs.
    pub kept: Option<Machine>,
    pub life: Option<Life>,
    pub paused_until: u64,
    pub stalls: Blocks,
    /// Whether its application gets work without commands, such as queries.
    pub has_own_work: bool,
    pub freezes: Blocks,
    /// The node was paused, so its answers may be late until this time.
    pub late_until: u64,
    /// The speed of the clock, in thousandths: a tick takes `tick * 1000 / rate`.
    pub rate: u64,
    pub wall: u64,
    /// The ticket with which the node joined.
    pub ticket: Option<Ticket>,
    /// The node is never started again: it was removed, or is lost for good.
    pub retired: bool,
    /// The directory was wiped, so the node may refuse to run.
    pub wiped: bool,
    /// A copy of the directory from an earlier time.
    pub copy: Option<(Image, Files)>,
    /// The copy was put back: the node has forgotten its promises, and makes none any more (S21,
    /// older copies).
    pub put_back: bool,
    /// The directory was wiped, put back or corrupted, and the cluster no longer counts on this
    /// node.
    pub lost: bool,
    /// Each request to the state machine takes longer by the first value, until the second.
    pub slow_machine: (u64, u64),
    /// Multiplies the cost of each command on this node.
    pub cost_factor: u64,
    /// The state machine gives up at its next request.
    pub machine_fails: bool,
    /// The state machine goes wrong, and the cluster has to find that out (S17, divergence).
    pub lie: Option<Lie>,
    pub store: Store,
    /// The versions of the state machine that the node's program knows. Empty if it names none.
    pub program: Vec<u32>,
    /// The versions that any program on this machine has known.
    pub knew: BTreeSet<u32>,
    /// The newest library format that the installed release supports.
    pub format: u32,
    /// The id of the application's release, or 0 (see `releases`).
    pub release: u64,
    /// The latest repair for which the directory has a backup.
    pub saved_repair: u64,
    /// The index of the divergence that is recorded in the directory.
    pub diverged: Option<u64>,
    /// The same index after a start, as long as later starts have to know it.
    pub suspect: Option<u64>,
    /// The notes on the outcomes of a durable state machine: the newest ones, and those that are
    /// synced.
    pub notes: [Vec<u8>; 2],
}

/// One run of a process.
pub struct Life {
    pub number: u64,
    pub core: Core,
    pub machine: Machine,
    pub shadow: Shadow,
    pub peers: BTreeMap<u64, String>,
    pub streams: BTreeMap<u64, Stream>,
    /// The streams that were accepted here: (peer, number).
    pub accepted: BTreeSet<(u64, u64)>,
    pub sending: BTreeMap<u64, u64>,
    pub contact: Option<Contact>,
    pub(super) poll_due: bool,
    pub(super) next_tick: u64,
    pub(super) deadline_due: bool,
    pub(super) redial_due: bool,
    /// The last seen term, commit, applied and snapshot.
    pub positions: (u64, u64, u64, u64),
    pub restored: bool,
    /// Answers of the state machine on their way to the core. Each has the requests whose results
    /// the machine's side has given out.
    pub inbox: VecDeque<(MachineAnswer, Vec<u64>, Option<BatchTime>)>,
    /// How long the state machine's current request runs, without any wait for its application.
    pub run_time: u64,
    pub config: Config,
    pub inbox_until: u64,
    /// Requests of which the core has heard that their results were given out. They end with the
    /// next poll.
    pub told: Vec<u64>,
}

impl Host {
    pub fn new(_id: u64, addr: String, founding: ClusterState, disk: Disk, rate: u64, wall: u64) -> Self {
        Host {
            addr,
            given: founding.members().iter().map(|m| (m.id, m.addr.clone())).collect(),
            founding,
            disk,
            kept: None,
            life: None,
            paused_until: 0,
            stalls: Blocks::default(),
            has_own_work: false,
            freezes: Blocks::default(),
            late_until: 0,
            rate,
            wall,
            ticket: None,
            retired: false,
            wiped: false,
            copy: None,
            put_back: false,
            lost: false,
            slow_machine: (0, 0),
            cost_factor: 1,
            machine_fails: false,
            lie: None,
            store: Store::default(),
            program: Vec::new(),
            knew: BTreeSet::new(),
            format: 1,
            release: 0,
            saved_repair: 0,
            diverged: None,
            suspect: None,
            notes: Default::default(),
        }
    }

    /// Whether the directory is not the one in which the node made its promises.
    pub fn has_forgotten(&self) -> bool {
        self.wiped || self.put_back
    }

    /// Applies a fault that concerns this machine alone. If the fault stops the node, returns the
    /// time after which it is started again.
    pub(super) fn suffer(&mut self, act: &Act, now: u64) -> Option<u64> {
        match *act {
            Act::Pause { long, .. } => {
                self.paused_until = self.paused_until.max(now + long);
                self.late_until = self.late_until.max(self.paused_until);
                None
            }
            Act::Stall { period, long, .. } => {
                self.stalls = Blocks { since: now, period, until: now + long };
                None
            }
            Act::Freeze { period, long, .. } => {
                self.freezes = Blocks { since: now, period, until: now + long };
                self.late_until = self.late_until.max(now + long);
                None
            }
            Act::Hang { long, .. } => {
                self.disk.hung_until = now + long;
                None
            }
            Act::SlowDisk { by, long, .. } => {
                self.disk.slow = (by, now + long);
                None
            }
            Act::FailSync { down, .. } => {
                self.disk.fails = true;
                Some(down)
            }
            Act::Full { long, stops, .. } if self.disk.size.is_some() => {
                let left = if stops { 0 } else { RESERVE_BYTES * (1 + long % 6) / 4 };
                self.disk.fill(now, left, now + 3 * long);
                None
            }
            Act::Full { long, stops, .. } => {
                self.disk.full = (now + long, stops);
                stops.then_some(long)
            }
            Act::SlowMachine { by, long, .. } => {
                self.slow_machine = (by, now + long);
                None
            }
            Act::FailMachine { down, .. } => {
                self.machine_fails = true;
                Some(down)
            }
            _ => None,
        }
    }

    /// The versions that the program names to its node.
    pub fn known(&self) -> Vec<MachineVersion> {
        self.program.iter().map(|number| MachineVersion { number: *number, ..MachineVersion::FIRST }).collect()
    }

    /// Installs a program that knows these versions. The node must not run.
    pub(super) fn install(&mut self, versions: Vec<u32>) {
        self.knew.extend(&versions);
        self.program = versions;
    }
}

/// Returns the halves of the configuration. Each of them must agree.
pub(super) fn voters_of(core: &Core) -> Vec<Vec<u64>> {
    let cluster = core.cluster();
    vec![cluster.voters.clone(), cluster.voters_outgoing.clone()]
}
