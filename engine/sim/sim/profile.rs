//! The profile of a run: its cluster, its network, disks and state machines, and the faults that
//! exist in it.
//!
//! Each seed draws a subset of the faults, and how often each of them strikes (swarm testing). If
//! everything went wrong at once, that would hide what one fault alone shows: a leader that is
//! killed every second never has a long log.

use std::time::Duration;

use raftify_core::types::config::Config;
use raftify_core::types::prepare::PrepareMode;
use raftify_core::{FRAGMENT_FORMAT, SWITCH_FORMAT};
use serde::{Deserialize, Serialize};

use super::draws::{Draws, pick};
use super::units::{MILLI, SECOND};

/// The quota of runs that have one. The size of the state rises above it and then starts again from 0.
pub const QUOTA_BYTES: u64 = 50_000;

/// The setting `disk_reserve` in runs with small disks.
pub const RESERVE_BYTES: u64 = 256 << 10;

/// Known faults of the disk and the operator, put back to prove that the simulator finds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sabotage {
    /// The content of the page cache is believed at open without a sync (S5, sync
    /// before trusting).
    OpenDoesNotSync,
    /// A write counts as durable when it is issued (S1, persist before send).
    WrittenTooEarly,
    /// A wiped directory comes back under its old identity (S11, cluster bootstrap).
    WipedKeepsItsName,
    /// A snapshot file is restored without a check (S6, snapshot before log).
    RestoresUnchecked,
    /// The last two snapshot files are kept, and the older one stands in even if the log does not
    /// continue from it (S6, snapshot before log).
    StandsInOverAGap,
}

/// The kinds of faults. [`super::faults`] carries them out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Kill,
    Close,
    PowerLoss,
    KillThenPower,
    /// All nodes go down at once.
    Outage,
    Isolate,
    IsolateLeader,
    Halves,
    OneWay,
    Link,
    /// The nodes are cut into two halves, and one node sees both.
    Bridge,
    Flapping,
    /// The next nodes that are elected are cut off at once.
    NewLeaders,
    Break,
    Narrow,
    BreakSnapshots,
    Pause,
    Hang,
    HangLeader,
    SlowDisk,
    FailSync,
    Full,
    Flip,
    SpoilSnapshot,
    Wipe,
    /// Directories are copied, and copies put back.
    PutBack,
    Jump,
    SlowMachine,
    FailMachine,
    KillLeader,
    /// Connections are reset, and perhaps refused for a while, although no process has died.
    Reset,
    /// One node stops gracefully.
    Stop,
    /// All nodes stop gracefully, in any order.
    FullStop,
    /// For many seconds, the leader, another node or all nodes are slow, or their links drop large packets.
    Degrade,
}

impl Kind {
    /// The faults of any run. [`Profile::draw_resets`] and [`Profile::draw_restarts`] add the others.
    pub const ALL: [Kind; 29] = [
        Kind::Kill,
        Kind::Close,
        Kind::PowerLoss,
        Kind::KillThenPower,
        Kind::Outage,
        Kind::Isolate,
        Kind::IsolateLeader,
        Kind::Halves,
        Kind::OneWay,
        Kind::Link,
        Kind::Bridge,
        Kind::Flapping,
        Kind::NewLeaders,
        Kind::Break,
        Kind::Narrow,
        Kind::BreakSnapshots,
        Kind::Pause,
        Kind::Hang,
        Kind::HangLeader,
        Kind::SlowDisk,
        Kind::FailSync,
        Kind::Full,
        Kind::Flip,
        Kind::SpoilSnapshot,
        Kind::Wipe,
        Kind::PutBack,
        Kind::Jump,
        Kind::SlowMachine,
        Kind::FailMachine,
    ];
}

/// The profile of a run. Times are in microseconds, and probabilities lie between 0 and 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Profile {
    pub nodes: u64,
    /// The number of nodes that begin as learners. They are the last ones.
    #[serde(default)]
    pub learners: u64,
    /// The time for which faults and clients act.
    pub turmoil: u64,
    /// The first start of each node comes within this time.
    #[serde(default = "soon")]
    pub starts_within: u64,
    pub tick: u64,
    #[serde(with = "settings")]
    pub config: Config,
    /// The time that a message takes from one node to another.
    pub delay: (u64, u64),
    pub loss: f64,
    pub duplicates: f64,
    pub reorder: f64,
    /// The probability that a message comes once more, long after, whatever has happened meanwhile.
    pub late: f64,
    /// The time that a sync takes.
    pub sync: (u64, u64),
    pub machine: (u64, u64),
    pub restore: (u64, u64),
    pub snapshot_file: (u64, u64),
    pub snapshot_send: (u64, u64),
    /// The time that an answer takes from the state machine's side to the core.
    #[serde(default)]
    pub answer: (u64, u64),
    /// The probability that a snapshot cannot be taken or written.
    pub snapshot_fails: f64,
    /// Whether messages pass through raft's codec.
    pub codec: bool,
    pub padding: u64,
    /// The clocks run fast or slow by up to half as many thousandths.
    pub clock_skew: u64,
    /// The number of directories that may be lost for good. There are never so many at once that a
    /// configuration has no majority.
    pub wipes: u64,
    /// Whether state machines are durable by themselves. They come back with a state at or before
    /// the last one that they had applied (S7, commit at start).
    #[serde(default)]
    pub durable_machine: bool,
    /// Whether the state machine's side gives the results to the callers on its own node.
    #[serde(default)]
    pub tells: bool,
    /// Whether an older snapshot file is kept as long as the log continues from it (S6, snapshot
    /// before log).
    #[serde(default)]
    pub spares: bool,
    /// The number of versions of the state machine that are deployed, one after the other. 0 means
    /// that nobody uses versions (S22, versions).
    #[serde(default)]
    pub versions: u32,
    /// The newest library format that nodes are upgraded to. 0 means that all stay at format 1 (S24,
    /// library format).
    #[serde(default)]
    pub formats: u32,
    /// Whether some prepared commands span entries, from library format 3 on (S34, fragments).
    #[serde(default)]
    pub fragments: bool,
    /// Whether some prepared commands form transactions, which a leader drains (S36, transactions).
    #[serde(default)]
    pub transactions: bool,
    /// Whether nodes are upgraded to a version that needs equal bytes (S35, switch).
    #[serde(default)]
    pub switch: bool,
    /// Whether states are compared, corrupted and repaired (S25, state digests; S26, repair).
    #[serde(default)]
    pub digests: bool,
    /// The probability that the peers of a dying process see a reset, and are refused when they redial. With 0, nodes
    /// also do not redial immediately (S31, fast failover).
    #[serde(default)]
    pub resets: f64,
    /// Whether a needless election is a violation (see [`super::failover`]).
    #[serde(default)]
    pub steady: bool,
    /// Whether all stops are graceful, so that each must succeed, and the code may change (S41, graceful stop).
    #[serde(default)]
    pub planned: bool,
    /// The priorities of the first nodes. The others have 0.
    #[serde(default)]
    pub priorities: Vec<i64>,
    /// Whether some faults last long enough to replace a slow leader (S42, choice of leader).
    #[serde(default)]
    pub degrades: bool,
    /// The size of each disk in bytes, if it is limited (S38, disk space).
    #[serde(default)]
    pub disk_size: Option<u64>,
    /// The time that each command takes to apply while faults and clients act (S39, admission).
    #[serde(default)]
    pub command_cost: u64,
    pub sabotage: Option<Sabotage>,

    // ---- for drawing a run; a script has its acts already
    /// The average time between two requests of clients.
    pub client_every: u64,
    /// The shares of a hundred requests: reads, leader transfers and leaders that step down,
    /// changes of members, snapshots.
    pub shares: [u64; 4],
    pub retries: u64,
    /// The number of proposals in ten that come from clients with a session.
    #[serde(default)]
    pub sessions: u64,
    /// The number of the other proposals in ten that their nodes send in sessions of their own.
    #[serde(default)]
    pub once: u64,
    /// The average time between two faults. 0 means that there are none.
    pub fault_every: u64,
    /// The faults that exist in this run, each with its weight.
    pub mix: Vec<(Kind, u64)>,
    /// The usual limit for the duration of a fault.
    pub lasting: u64,
    /// The time for which the first leader is cut off when it is elected.
    #[serde(default)]
    pub first_leader_cut: u64,
}

impl Profile {
    /// Returns a profile in which nothing goes wrong.
    pub fn quiet(nodes: u64) -> Self {
        let tick = 10 * MILLI;
        Profile {
            nodes,
            learners: 0,
            turmoil: 2 * SECOND,
            starts_within: soon(),
            tick,
            config: Config {
                tick_interval: Duration::from_micros(tick),
                snapshot_entries: 0,
                snapshot_bytes: 0,
                ..plain()
            },
            delay: (200, 1000),
            loss: 0.0,
            duplicates: 0.0,
            reorder: 0.0,
            late: 0.0,
            sync: (200, 1500),
            machine: (50, 500),
            restore: (500, 5000),
            snapshot_file: (500, 5000),
            snapshot_send: (1000, 20_000),
            snapshot_fails: 0.0,
            answer: (5, 100),
            codec: false,
            padding: 100,
            clock_skew: 0,
            wipes: 0,
            durable_machine: false,
            tells: false,
            spares: true,
            command_cost: 0,
            versions: 0,
            formats: 0,
            fragments: false,
            transactions: false,
            switch: false,
            digests: false,
            resets: 0.0,
            steady: false,
            planned: false,
            priorities: Vec::new(),
            degrades: false,
            disk_size: None,
            sabotage: None,
            client_every: 5 * MILLI,
            shares: [0; 4],
            retries: 0,
            sessions: 0,
            once: 0,
            fault_every: 0,
            mix: Vec::new(),
            lasting: 400 * MILLI,
            first_leader_cut: 0,
        }
    }

    /// Makes the run longer, in a cluster of middle size, if `RAFTIFY_SIM_SECONDS` asks for that.
    pub fn stretch(&mut self) {
        if let Some(seconds) = std::env::var("RAFTIFY_SIM_SECONDS").ok().and_then(|v| v.parse::<f64>().ok()) {
            self.turmoil = (seconds * SECOND as f64) as u64;
            self.nodes = 3 + self.nodes % 3;
            self.learners = self.learners.min(self.nodes - 1);
        }
    }

    pub fn drawn(draws: &mut Draws) -> Self {
        let rng = &mut draws.profile;
        let mut profile = Profile::quiet(pick(rng, &[1, 2, 3, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7]));
        profile.turmoil = rng.range(3, 10) * SECOND;
        profile.delay = (100, pick(rng, &[500, 2000, 8000, 30_000]));
        profile.sync = (100, pick(rng, &[500, 3000, 20_000, 80_000]));
        profile.machine = (10, pick(rng, &[200, 2000, 20_000, 200_000]));
        if rng.chance(0.5) {
            profile.loss = pick(rng, &[0.001, 0.01, 0.1]);
        }
        if rng.chance(0.5) {
            profile.duplicates = pick(rng, &[0.001, 0.02, 0.2]);
        }
        if rng.chance(0.3) {
            profile.reorder = pick(rng, &[0.01, 0.1]);
        }
        if rng.chance(0.3) {
            profile.late = pick(rng, &[0.001, 0.01, 0.05]);
        }
        if rng.chance(0.5) {
            profile.snapshot_fails = 0.02;
        }
        if rng.chance(0.3) {
            profile.snapshot_file = (500, 200_000);
        }
        if rng.chance(0.3) {
            profile.snapshot_send = (1000, 600_000);
        }
        if rng.chance(0.3) {
            profile.restore = (500, 300_000);
        }
        profile.codec = rng.chance(0.25);
        profile.padding = pick(rng, &[0, 100, 3000]);
        profile.clock_skew = pick(rng, &[0, 0, 20, 200]);

        profile.client_every = pick(rng, &[2, 5, 20, 50]) * MILLI;
        let membership = if rng.chance(0.5) { pick(rng, &[1, 2, 8]) } else { 0 };
        profile.shares = [
            pick(rng, &[3, 30, 60]),
            pick(rng, &[0, 1, 1, 6]),
            membership,
            if rng.chance(0.5) { pick(rng, &[1, 2, 5]) } else { 0 },
        ];
        profile.retries = pick(rng, &[0, 0, 3]);
        if rng.chance(0.93) {
            profile.fault_every = pick(rng, &[50, 200, 600, 1500]) * MILLI;
        }
        profile.lasting = pick(rng, &[50, 400, 400, 1500]) * MILLI;
        let share = pick(rng, &[0.1, 0.3, 0.3, 0.6, 1.0]);
        for kind in Kind::ALL {
            let weight = pick(rng, &[1, 2, 2, 4, 10]);
            if rng.chance(share) {
                profile.mix.push((kind, weight));
            }
        }
        if rng.chance(0.5) {
            // Where lost members can be replaced, there may be more of them, one after the other.
            profile.wipes = if membership == 0 { (profile.nodes - 1) / 2 } else { rng.range(1, 5) };
        }
        profile.durable_machine = rng.chance(0.3);
        draw_config(rng, &mut profile.config);
        profile.tells = rng.chance(0.5);
        profile.spares = rng.chance(0.7);
        profile.answer = (5, pick(rng, &[50, 50, 2000, 100_000]));
        if profile.nodes > 1 && rng.chance(0.15) {
            profile.learners = rng.range(1, profile.nodes);
        }
        profile.sessions = pick(rng, &[0, 0, 3, 10]);
        profile.config.max_sessions = pick(rng, &[1, 2, 4096]);
        // With so small a tail, a leader has to read from its disk what a follower lacks, or to
        // send a snapshot instead.
        if rng.chance(0.3) {
            profile.config.tail_bytes = pick(rng, &[0, 2000, 20_000]);
        }
        profile.config.founding_wait = Duration::from_millis(pick(rng, &[0, 0, 1000]));
        profile.config.awaits_all_voters = !profile.config.founding_wait.is_zero();
        // Where nodes are started one after the other, a majority founds the cluster without the
        // late ones. If its leader is cut off at once, the others found the cluster again.
        if rng.chance(0.2) {
            profile.starts_within = pick(rng, &[1, 3]) * SECOND;
            profile.first_leader_cut = pick(rng, &[0, 1, 5]) * SECOND;
        }
        profile.once = pick(rng, &[0, 3, 10]);
        profile.versions = pick(rng, &[0, 0, 0, 2, 4]);
        profile.config.activate_versions = profile.versions > 0 && rng.chance(0.3);
        profile.formats = pick(rng, &[0, 0, 0, 0, 0, 0, 2, 3]);
        if profile.formats > 0 && rng.chance(0.3) {
            // The cluster is bootstrapped in format 2.
            profile.config.format = 2;
        }
        if rng.chance(0.25) {
            profile.config.prepare = pick(rng, &[PrepareMode::Always, PrepareMode::Always, PrepareMode::Quota]);
            if profile.config.prepare == PrepareMode::Quota || rng.chance(0.3) {
                profile.config.state_quota = QUOTA_BYTES;
            }
            if profile.formats == 0 {
                (profile.formats, profile.config.format) = (2, 2);
            }
        }
        profile.digests = rng.chance(0.3);
        profile.draw_resets(rng);
        if profile.config.prepare == PrepareMode::Always && rng.chance(0.6) {
            (profile.fragments, profile.formats) = (true, FRAGMENT_FORMAT);
            if rng.chance(0.7) {
                profile.config.format = FRAGMENT_FORMAT;
            }
            if rng.chance(0.4) {
                profile.enable_switch();
            }
        }
        if profile.config.prepare == PrepareMode::Always && rng.chance(0.6) {
            profile.transactions = true;
            profile.config.drain_timeout = Duration::from_millis(pick(rng, &[20, 300]));
        }
        if !profile.steady && rng.chance(0.15) {
            profile.use_small_disks(pick(rng, &[1, 1, 4]) << 20);
            profile.padding = pick(rng, &[100, 3000, 3000]);
            profile.mix.push((Kind::Full, pick(rng, &[4, 10, 30])));
        }
        if !profile.steady {
            profile.draw_restarts(rng);
        }
        if !profile.steady && !profile.planned && rng.chance(0.08) {
            profile.enable_degradation();
        } else if !profile.steady && !profile.planned && rng.chance(0.15) {
            profile.command_cost = profile.client_every * pick(rng, &[1, 2, 5]);
        }
        profile
    }

    /// Draws the graceful stops, priorities and long logs for S41 to S43. In a few runs, nothing else goes wrong.
    fn draw_restarts(&mut self, rng: &mut raftify_core::Rng) {
        if rng.chance(0.06) {
            let mut planned = Profile::quiet(self.nodes);
            // A stopping node waits one election timeout for a leader, and redials take up to 120 ms.
            planned.config.election_tick = 30;
            planned.config.snapshot_entries = self.config.snapshot_entries;
            *self = Profile {
                learners: self.learners,
                turmoil: self.turmoil,
                machine: self.machine,
                snapshot_file: self.snapshot_file,
                padding: self.padding,
                client_every: self.client_every,
                shares: [self.shares[0], 0, 0, self.shares[3]],
                sessions: self.sessions,
                once: self.once,
                resets: 1.0,
                planned: true,
                fault_every: pick(rng, &[200, 600, 1500]) * MILLI,
                mix: vec![(Kind::Stop, 3), (Kind::FullStop, 1), (Kind::SlowMachine, 1)],
                ..planned
            };
        } else if rng.chance(0.2) {
            self.mix.extend([(Kind::Stop, pick(rng, &[2, 10])), (Kind::FullStop, 1)]);
        }
        if rng.chance(0.2) {
            self.priorities = (0..self.nodes).map(|_| pick(rng, &[-1, 0, 0, 5])).collect();
        }
        if rng.chance(0.15) {
            self.config.trailing_entries = Config::default().trailing_entries;
        }
    }

    /// Makes the run long and its faults rare, so that a slow leader stays until it is noticed.
    fn enable_degradation(&mut self) {
        (self.degrades, self.turmoil, self.fault_every) = (true, 20 * SECOND, 3 * SECOND);
        (self.client_every, self.shares[1], self.padding) = (50 * MILLI, 0, 3000);
        self.config.election_tick = 30;
        let others: u64 = self.mix.iter().map(|(_, weight)| weight).sum();
        self.mix.push((Kind::Degrade, others + 1));
    }

    pub fn use_small_disks(&mut self, size: u64) {
        (self.disk_size, self.config.disk_reserve) = (Some(size), RESERVE_BYTES);
    }

    pub fn enable_switch(&mut self) {
        (self.switch, self.digests, self.versions, self.config.activate_versions) = (true, true, 0, false);
        (self.config.prepare, self.config.format, self.formats) = (PrepareMode::Always, SWITCH_FORMAT, SWITCH_FORMAT);
    }

    /// Draws the faults for S31 (fast failover), and makes a few runs steady.
    fn draw_resets(&mut self, rng: &mut raftify_core::Rng) {
        self.resets = pick(rng, &[0.0, 0.5, 1.0, 1.0]);
        for kind in [Kind::KillLeader, Kind::Reset] {
            if self.resets > 0.0 && rng.chance(0.3) {
                self.mix.push((kind, pick(rng, &[1, 2, 4])));
            }
        }
        if self.nodes > 1 && rng.chance(0.05) {
            let mut steady = Profile::quiet(self.nodes);
            // Redials take up to 120 ms, which must not look like a silent leader.
            steady.config.election_tick = 50;
            *self = Profile {
                learners: self.learners,
                turmoil: self.turmoil,
                client_every: self.client_every,
                shares: [self.shares[0], 0, 0, 0],
                sessions: self.sessions,
                once: self.once,
                resets: 1.0,
                steady: true,
                fault_every: pick(rng, &[50, 200, 600]) * MILLI,
                mix: vec![(Kind::Reset, 1)],
                ..steady
            };
        }
    }
}

/// Returns the time within which nodes start that are started together.
fn soon() -> u64 {
    50 * MILLI
}

/// Returns the defaults without the wait of founders and without draining, since scripts that are
/// older than these settings had neither.
fn plain() -> Config {
    Config {
        founding_wait: Duration::ZERO,
        awaits_all_voters: false,
        drain_timeout: Duration::ZERO,
        ..Config::default()
    }
}

fn draw_config(rng: &mut raftify_core::Rng, config: &mut Config) {
    config.check_quorum = !rng.chance(0.05);
    config.pre_vote = !rng.chance(0.15);
    config.snapshot_entries = pick(rng, &[0, 7, 20, 60, 200]);
    config.snapshot_bytes = pick(rng, &[0, 0, 3000, 30_000]);
    config.trailing_entries = pick(rng, &[0, 3, 20, 200]);
    config.max_size_per_msg = pick(rng, &[1, 300, 4096, 1 << 20]);
    config.max_inflight_msgs = pick(rng, &[1, 4, 256]);
    config.max_committed_size_per_ready = pick(rng, &[1, 2000, 16 << 20]);
    config.max_unapplied_entries = pick(rng, &[20, 1_000_000, 1_000_000]);
    config.max_pending_proposals = pick(rng, &[10, 100_000, 100_000]);
    if rng.chance(0.2) {
        config.snapshot_interval = Some(Duration::from_millis(rng.range(50, 2000)));
    }
    config.outcomes_window = pick(rng, &[4, 30, 300, 8192]);
    config.verify_results = rng.chance(0.3);
    config.roll_call_interval = Duration::from_millis(pick(rng, &[20, 300, 60_000]));
    // With batches so small, a replay takes many of them. That shows what happens in the middle of
    // a replay.
    if rng.chance(0.7) {
        config.machine_batches = pick(rng, &[1, 2, 3]);
        config.machine_batch_entries = pick(rng, &[1, 3, 10, 50]);
        config.machine_batch_bytes = pick(rng, &[1, 200, 4000, 1 << 20]);
    }
}

/// The settings that a run may change, stored by name if they differ from the default.
mod settings {
    use std::collections::BTreeMap;

    use raftify_core::types::config::Config;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    fn texts(config: &Config) -> BTreeMap<&'static str, String> {
        let seconds = |d: std::time::Duration| format!("{}", d.as_secs_f64());
        BTreeMap::from([
            ("tick_interval", seconds(config.tick_interval)),
            ("election_tick", config.election_tick.to_string()),
            ("heartbeat_tick", config.heartbeat_tick.to_string()),
            ("check_quorum", config.check_quorum.to_string()),
            ("pre_vote", config.pre_vote.to_string()),
            ("snapshot_entries", config.snapshot_entries.to_string()),
            ("snapshot_bytes", config.snapshot_bytes.to_string()),
            ("trailing_entries", config.trailing_entries.to_string()),
            ("max_size_per_msg", config.max_size_per_msg.to_string()),
            ("max_inflight_msgs", config.max_inflight_msgs.to_string()),
            ("max_committed_size_per_ready", config.max_committed_size_per_ready.to_string()),
            ("max_unapplied_entries", config.max_unapplied_entries.to_string()),
            ("max_pending_proposals", config.max_pending_proposals.to_string()),
            ("snapshot_interval", seconds(config.snapshot_interval.unwrap_or_default())),
            ("verify_results", config.verify_results.to_string()),
            ("outcomes_window", config.outcomes_window.to_string()),
            ("max_sessions", config.max_sessions.to_string()),
            ("machine_batches", config.machine_batches.to_string()),
            ("machine_batch_entries", config.machine_batch_entries.to_string()),
            ("machine_batch_bytes", config.machine_batch_bytes.to_string()),
            ("tail_bytes", config.tail_bytes.to_string()),
            ("drain_timeout", seconds(config.drain_timeout)),
            ("founding_wait", seconds(config.founding_wait)),
            ("awaits_all_voters", config.awaits_all_voters.to_string()),
            ("roll_call_interval", seconds(config.roll_call_interval)),
            ("activate_versions", config.activate_versions.to_string()),
            ("format", config.format.to_string()),
            ("prepare", format!("{:?}", config.prepare).to_lowercase()),
            ("disk_reserve", config.disk_reserve.to_string()),
            ("state_quota", config.state_quota.to_string()),
        ])
    }

    pub fn serialize<S: Serializer>(config: &Config, serializer: S) -> Result<S::Ok, S::Error> {
        let default = texts(&super::plain());
        let set: BTreeMap<_, _> = texts(config).into_iter().filter(|(name, value)| default[name] != *value).collect();
        set.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Config, D::Error> {
        let mut config = super::plain();
        for (name, value) in BTreeMap::<String, String>::deserialize(deserializer)? {
            let number = || value.parse().expect("a number");
            match name.as_str() {
                "outcomes_window" => config.outcomes_window = number(),
                "max_sessions" => config.max_sessions = number(),
                "machine_batches" => config.machine_batches = number(),
                "machine_batch_entries" => config.machine_batch_entries = number(),
                "machine_batch_bytes" => config.machine_batch_bytes = number(),
                "tail_bytes" => config.tail_bytes = number(),
                "awaits_all_voters" => config.awaits_all_voters = value.parse().expect("true or false"),
                "founding_wait" => {
                    config.founding_wait = std::time::Duration::from_secs_f64(value.parse().expect("seconds"));
                }
                "roll_call_interval" => {
                    config.roll_call_interval = std::time::Duration::from_secs_f64(value.parse().expect("seconds"));
                }
                _ => config.set(&name, &value).map_err(serde::de::Error::custom)?,
            }
        }
        Ok(config)
    }
}
