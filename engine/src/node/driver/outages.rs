//! Log messages and events about other members: which have disconnected or reconnected, whether a majority is
//! reachable, and which voters have been unavailable long enough to need an operator's attention.

use std::collections::BTreeMap;
use std::time::Duration;

use slog::Level;

use super::Driver;
use crate::cluster::NodeId;
use crate::status::{Event, PeerStatus, Role, Status};
use crate::sys::locks::lock;

/// Shorter disconnects are not logged, because connections are also closed to repeat the handshake.
const BLINK: Duration = Duration::from_millis(500);
/// The grace period after startup before a missing majority or member is reported.
const START: Duration = Duration::from_secs(10);
/// How long a reason to wait must last before it is logged. A new cluster's nodes usually start a few seconds apart.
const NOTICE: Duration = Duration::from_secs(1);
const BOOTSTRAP_NOTICE: Duration = Duration::from_secs(5);
/// Bounds on the interval for logging a missing majority again. The interval is the length of the outage so far.
const AGAIN: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(600));
/// How long a voter is unavailable before the leader advises restarting or replacing it, and the repeat interval.
const LONG: Duration = Duration::from_secs(600);
const STILL: Duration = Duration::from_secs(3600);
/// After this many seconds of silence, a disconnect is reported as a timeout instead of a closed connection.
const SILENT: f64 = 2.0;
/// In a container network, even a name that does not resolve can mean a stopped node.
const CONNECTION_ADVICE: &str = "check the address and the network, and that the node is running";

/// The connection to one member.
#[derive(Default)]
struct Link {
    /// The last moment at which the member was connected, or the start of this node.
    last: Duration,
    /// Whether it was connected since this node started.
    known: bool,
    /// Whether it has been reported as unreachable.
    gone: bool,
    /// Whether a connection error has been logged during this outage.
    has_logged_error: bool,
    /// The downtime at which the next warning is logged.
    long: Duration,
}

/// A majority that cannot be reached.
struct Lost {
    since: Duration,
    /// When to log it next.
    next: Duration,
    told: bool,
}

/// A reason why the node's `peers` keep it from serving.
struct Notice {
    text: String,
    /// When to log it next.
    next: Duration,
}

/// Tracks which outages have been logged.
///
/// Time is counted in ticks, which stop while the process is paused, so a pause does not look like a long outage.
#[derive(Default)]
pub(super) struct Outages {
    now: Duration,
    links: BTreeMap<NodeId, Link>,
    /// Whether a majority was reached since this node started.
    served: bool,
    lost: Option<Lost>,
    notice: Option<Notice>,
    /// The events that the driver has yet to emit.
    events: Vec<Event>,
}

impl Outages {
    /// Advances by one tick with the current status, and returns the messages to log.
    pub fn look(&mut self, status: &Status, tick: Duration) -> Vec<(Level, String)> {
        self.now = self.now.saturating_add(tick);
        let mut said = Vec::new();
        self.links.retain(|id, _| status.peers.contains_key(id));
        for (id, peer) in &status.peers {
            let link = self.links.entry(*id).or_insert_with(|| Link { last: self.now, long: LONG, ..Link::default() });
            if peer.connected {
                if link.gone {
                    self.events.push(Event::MemberReachable { node_id: *id, addr: peer.addr.clone() });
                }
                if link.gone && link.known {
                    // Use the same level as the disconnect message, so that a log shows both or neither.
                    said.push((Level::Warning, format!("node {id} ({}) has reconnected", peer.addr)));
                } else if !link.known {
                    said.push((Level::Info, format!("node {id} ({}) is connected", peer.addr)));
                }
                *link = Link { last: self.now, known: true, long: LONG, ..Link::default() };
                continue;
            }
            let away = self.now.saturating_sub(link.last);
            let patience = if link.known { BLINK } else { START };
            if !link.gone && away >= patience {
                link.gone = true;
                let reason = if link.known {
                    reason(status, *id, peer)
                } else {
                    peer.connection_error.clone().unwrap_or_else(|| "it has not connected yet".into())
                };
                if link.known {
                    said.push((Level::Warning, format!("node {id} ({}) is unreachable: {reason}", peer.addr)));
                }
                self.events.push(Event::MemberUnreachable { node_id: *id, addr: peer.addr.clone(), reason });
            }
            if away >= START
                && !link.has_logged_error
                && let Some(failure) = connection_failure(*id, peer)
            {
                link.has_logged_error = true;
                said.push((Level::Warning, format!("{failure}; {CONNECTION_ADVICE}")));
            }
            // Only the leader logs this: other nodes would repeat it, and the remedy needs a leader.
            if status.role == Role::Leader && status.voters.contains(id) && away >= link.long {
                link.long = away.saturating_add(STILL);
                said.push((Level::Warning, absent(status, *id, peer, away)));
            }
        }
        said.extend(self.majority(status));
        said
    }

    /// Returns the core's reason to wait, if it has lasted for `delay` and is due to be logged.
    fn due_notice(&mut self, text: Option<String>, delay: Duration) -> Option<String> {
        if self.notice.as_ref().map(|notice| &notice.text) != text.as_ref() {
            self.notice = text.map(|text| Notice { text, next: self.now.saturating_add(delay) });
        }
        let notice = self.notice.as_mut().filter(|notice| notice.next <= self.now)?;
        notice.next = self.now.saturating_add(AGAIN.1);
        Some(notice.text.clone())
    }

    /// Returns a message if the majority has been lost or regained.
    fn majority(&mut self, status: &Status) -> Option<(Level, String)> {
        let voters = status.voters.len();
        let missing: Vec<String> = status
            .peers
            .iter()
            .filter(|(id, peer)| !peer.connected && status.voters.contains(id))
            .map(|(id, peer)| format!("{id} at {}", peer.addr))
            .collect();
        let (reachable, needed) = (voters.saturating_sub(missing.len()), voters / 2 + 1);
        // A new node with an error, such as one that waits to be added, is not waiting for a majority.
        let new = status.role == Role::Waiting;
        if voters == 0 || status.role == Role::Removed || (new && status.error.is_some()) {
            self.lost = None;
            return None;
        }
        if reachable >= needed {
            self.served = true;
            let told = self.lost.take().is_some_and(|lost| lost.told);
            return told.then(|| {
                (Level::Warning, format!("there is a majority again: {reachable} of {voters} voters reachable"))
            });
        }
        let (now, patience) = (self.now, if self.served { BLINK } else { START });
        let lost =
            self.lost.get_or_insert_with(|| Lost { since: now, next: now.saturating_add(patience), told: false });
        if now < lost.next {
            return None;
        }
        lost.told = true;
        lost.next = now.saturating_add(now.saturating_sub(lost.since).clamp(AGAIN.0, AGAIN.1));
        let advice = majority_advice(status);
        Some((
            Level::Error,
            format!(
                "no majority: {reachable} of {voters} voters reachable, {needed} needed; missing {}{advice}",
                missing.join(", ")
            ),
        ))
    }
}

fn connection_failure(id: NodeId, peer: &PeerStatus) -> Option<String> {
    peer.connection_error.as_ref().map(|error| format!("cannot connect to node {id} ({error})"))
}

/// Returns the end of the message about a missing majority. It suggests a recovery only if the voters seem to be
/// stopped, because recovering beside running ones would create a second cluster.
fn majority_advice(status: &Status) -> String {
    let voters = || status.peers.iter().filter(|(id, _)| status.voters.contains(id));
    let failures: Vec<String> = voters().filter_map(|(id, peer)| connection_failure(*id, peer)).collect();
    let rejection = voters().find_map(|(id, peer)| Some((id, peer.refused.as_ref()?)));

    if !failures.is_empty() {
        format!("; {}; {CONNECTION_ADVICE}", failures.join("; "))
    } else if status.role == Role::Waiting {
        String::new()
    } else if let Some((id, reason)) = rejection {
        format!("; the handshake with node {id} failed: {reason}")
    } else {
        ". Start them; if their data is permanently lost, see raftify_cli recover --help".into()
    }
}

/// Returns why a member disconnected. Silence is meaningful only between a leader and its followers, because only
/// they exchange messages continuously.
fn reason(status: &Status, id: NodeId, peer: &PeerStatus) -> String {
    let talks = status.role == Role::Leader || status.leader_id == Some(id);
    match peer.last_seen.filter(|silent| talks && *silent >= SILENT) {
        Some(silent) => format!("no response for {silent:.0} s"),
        None => "connection closed".into(),
    }
}

fn absent(status: &Status, id: NodeId, peer: &PeerStatus, away: Duration) -> String {
    let (own, minutes) = (&status.addr, away.as_secs() / 60);
    format!(
        "node {id} ({}) has been unreachable for {minutes} minutes, and still counts as a voter: restart it. \
         If it is lost, replace it: raftify_cli member replace {own} {id} NEW-ID NEW-ADDR, or remove it: \
         raftify_cli member remove {own} {id}",
        peer.addr
    )
}

impl Driver {
    /// Reports changes in the other members' connectivity and speed. A closing node skips this, because the whole
    /// cluster may be shutting down.
    pub(super) fn watch_members(&mut self) {
        if self.phase.is_retiring() {
            return;
        }
        let tick = self.options.config.tick_interval;
        let said = self.outages.look(&lock(&self.shared.status), tick);
        for (level, text) in said {
            self.log(level, "raft", || text);
        }
        let delay = if self.core.incarnation().is_some() { NOTICE } else { BOOTSTRAP_NOTICE };
        if let Some(text) = self.outages.due_notice(self.core.peers_notice(), delay) {
            self.log(Level::Warning, "raft", || text);
        }
        let mut messages = self.slow_members.update(self.origin.elapsed(), &lock(&self.shared.status).slow_members);
        messages.extend(self.slow_calls.update(self.core.slow_calls()));
        for text in messages {
            self.log(Level::Warning, "raft", || text);
        }
        for event in std::mem::take(&mut self.outages.events) {
            self.emit(event);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status of node 1 of these voters, connected to these peers.
    fn status(role: Role, voters: u64, connected: &[NodeId]) -> Status {
        let peer = |id| PeerStatus {
            addr: format!("n:{id}"),
            match_index: None,
            lag: None,
            connected: connected.contains(&id),
            last_seen: Some(0.1),
            refused: None,
            connection_error: None,
            release: None,
        };
        Status {
            node_id: 1,
            addr: "n:1".into(),
            role,
            term: 1,
            leader_id: None,
            last_index: 0,
            commit_index: 0,
            applied_index: 0,
            snapshot_index: 0,
            voters: (1..=voters).collect(),
            learners: vec![],
            peers: (2..=voters).map(|id| (id, peer(id))).collect(),
            error: None,
            uptime: None,
            log_time_ahead: None,
            cluster: None,
            versions: None,
            format: None,
            languages: None,
            quota: None,
            disk: None,
            code_notice: None,
            store_notice: None,
            store_alarm: None,
            switch_blocker: None,
            switch_check_index: None,
            other_code: Default::default(),
            canary: None,
            outvoted: None,
            verification: None,
            repair: None,
            erasure: None,
            release: None,
            security: None,
            certificate_expires: None,
            certificate_renewal_due: None,
            certificate_path: None,
            replies: None,
            shares: vec![],
            slow_members: vec![],
            overloaded: false,
            sustained_overload: false,
            overload_timeouts: 0,
            failing_tasks: vec![],
            awaited_voters: vec![],
        }
    }

    /// Returns the lines of so many seconds in which the status stays as it is, with the second of
    /// each.
    fn lines(outages: &mut Outages, seconds: u64, status: &Status) -> Vec<(u64, String)> {
        let begun = outages.now;
        (0..seconds * 10)
            .flat_map(|_| {
                let said = outages.look(status, Duration::from_millis(100));
                let at = (outages.now - begun).as_secs();
                said.into_iter().map(move |(_, text)| (at, text)).collect::<Vec<_>>()
            })
            .collect()
    }

    fn texts(lines: Vec<(u64, String)>) -> Vec<String> {
        lines.into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn a_member_that_is_gone_or_back_is_named_once_and_not_for_a_new_greeting() {
        let mut outages = Outages::default();
        let (both, one) = (status(Role::Follower, 3, &[2, 3]), status(Role::Follower, 3, &[2]));
        assert_eq!(texts(lines(&mut outages, 9, &both)), ["node 2 (n:2) is connected", "node 3 (n:3) is connected"]);
        assert!(outages.look(&one, Duration::from_millis(100)).is_empty(), "it may only greet anew");
        assert!(lines(&mut outages, 9, &both).is_empty());
        assert_eq!(texts(lines(&mut outages, 9, &one)), ["node 3 (n:3) is unreachable: connection closed"]);
        assert_eq!(texts(lines(&mut outages, 9, &both)), ["node 3 (n:3) has reconnected"]);
        let mut hung = status(Role::Leader, 3, &[2]);
        hung.peers.get_mut(&3).unwrap().last_seen = Some(7.2);
        assert_eq!(texts(lines(&mut outages, 9, &hung)), ["node 3 (n:3) is unreachable: no response for 7 s"]);
    }

    #[test]
    fn each_outage_of_a_member_has_one_pair_of_events() {
        let mut outages = Outages::default();
        let mut events = |ticks, connected: &[NodeId]| {
            for _ in 0..ticks {
                outages.look(&status(Role::Follower, 3, connected), Duration::from_millis(100));
            }
            std::mem::take(&mut outages.events)
        };
        let unreachable = |why: &str| [Event::MemberUnreachable { node_id: 3, addr: "n:3".into(), reason: why.into() }];
        let reachable = [Event::MemberReachable { node_id: 3, addr: "n:3".into() }];
        assert_eq!(events(90, &[2]), [], "it may start a little later");
        assert_eq!(events(900, &[2]), unreachable("it has not connected yet"));
        assert_eq!(events(90, &[2, 3]), reachable);
        assert_eq!([events(2, &[2]), events(2, &[2, 3])].concat(), [], "a repeated handshake is no outage");
        assert_eq!(events(900, &[2]), unreachable("connection closed"));
        assert_eq!(events(90, &[2, 3]), reachable);
    }

    #[test]
    fn a_lost_majority_is_named_again_while_it_lasts_and_so_is_its_end() {
        let mut outages = Outages::default();
        let alone = status(Role::Candidate, 3, &[]);
        let text = "no majority: 1 of 3 voters reachable, 2 needed; missing 2 at n:2, 3 at n:3. Start them; if their \
                    data is permanently lost, see raftify_cli recover --help";
        assert_eq!(lines(&mut outages, 30, &alone), [(10, text.to_owned())], "the others may start a little later");
        let again = texts(lines(&mut outages, 30, &status(Role::Follower, 3, &[2])));
        assert_eq!(again, ["node 2 (n:2) is connected", "there is a majority again: 2 of 3 voters reachable"]);
        let hour: Vec<u64> =
            lines(&mut outages, 3600, &alone).into_iter().filter(|(_, said)| said == text).map(|(at, _)| at).collect();
        assert_eq!(hour, [0, 60, 121, 242, 484, 968, 1568, 2168, 2768, 3368]);
        let (removed, joining) = (status(Role::Removed, 3, &[]), status(Role::Waiting, 0, &[]));
        let barred = Status { error: Some("a cluster already exists".into()), ..status(Role::Waiting, 4, &[]) };
        for nobody_waits in [removed, joining, barred, status(Role::Leader, 1, &[])] {
            assert!(lines(&mut Outages::default(), 60, &nobody_waits).is_empty());
        }
    }

    #[test]
    fn a_connection_error_is_logged_once_per_outage() {
        let mut outages = Outages::default();
        let mut failing = status(Role::Follower, 3, &[2]);
        failing.peers.get_mut(&3).unwrap().connection_error = Some("n:3: unknown name".into());
        for _ in 0..2 {
            let logged = texts(lines(&mut outages, 60, &failing));
            assert_eq!(logged[1..], [format!("cannot connect to node 3 (n:3: unknown name); {CONNECTION_ADVICE}")]);
            lines(&mut outages, 1, &status(Role::Follower, 3, &[2, 3]));
        }
    }

    #[test]
    fn no_recovery_is_suggested_while_a_missing_voter_may_be_running() {
        let causes: [fn(&mut PeerStatus); 2] =
            [|peer| peer.connection_error = Some("the cause".into()), |peer| peer.refused = Some("the cause".into())];
        for set_cause in causes {
            let mut alone = status(Role::Candidate, 3, &[]);
            set_cause(alone.peers.get_mut(&3).unwrap());
            let text = texts(lines(&mut Outages::default(), 30, &alone)).pop().unwrap();
            assert!(text.starts_with("no majority") && text.contains("the cause"), "{text}");
            assert!(!text.contains("recover"), "{text}");
        }
    }

    #[test]
    fn the_leader_asks_for_a_voter_that_stays_away_to_be_replaced() {
        let leads = status(Role::Leader, 3, &[2]);
        let said = lines(&mut Outages::default(), 5000, &leads);
        let asked: Vec<u64> = said.iter().filter(|(_, text)| text.contains("lost")).map(|(at, _)| *at).collect();
        assert_eq!(asked, [600, 4200], "{said:?}");
        assert!(said.iter().any(|(_, text)| text.ends_with("raftify_cli member remove n:1 3")), "{said:?}");
        let follows = lines(&mut Outages::default(), 5000, &status(Role::Follower, 3, &[2]));
        assert_eq!(texts(follows), ["node 2 (n:2) is connected"]);
    }
}
