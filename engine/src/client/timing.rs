//! All durations of the client. Those in [`Timing`] follow the cluster's election timeout.

use std::time::Duration;

use crate::transport::MembersWire;
use crate::transport::connection::connect::DialTimeouts;

// Deadlines.

/// The maximum time reserved for a reply to reach the client when the node sends it at its deadline.
pub(super) const REPLY_MARGIN: Duration = Duration::from_millis(100);
/// Lower bounds for the default timeouts of a membership change and of a snapshot.
pub(super) const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long one repetition of a repeating command is retried, unless its interval is longer.
pub(super) const REPETITION_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum timeout for the fast path. Shorter deadlines need a task to be enforced precisely.
pub(super) const FAST_PATH_MIN_TIMEOUT: Duration = Duration::from_millis(400);

// Retries.

pub(super) const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(20);
pub(super) const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(500);
/// How long a command that is safe to retry waits for a node that shows no sign of work.
/// It doubles with each attempt, so that a slow cluster is not flooded with retries.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Extra time per byte of a command, to allow for its transfer to the node.
pub(super) const TRANSFER_TIME_PER_BYTE: Duration = Duration::from_micros(1);
/// If no paced request ends for this long, the next one is sent anyway. Those in flight may be
/// waiting for it, such as for the end of its transaction.
pub(super) const PACER_STALL_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a session's command waits for the replies to earlier ones on another connection. Those may be waiting for
/// it, such as for the end of its transaction.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// The same after a command on that connection has failed. It leaves the others time to fail over.
pub(super) const FAILED_DRAIN_TIMEOUT: Duration = Duration::from_millis(1500);
pub(super) const JOIN_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);

// Connections and sessions.

pub(super) const DIAL_TIMEOUTS: DialTimeouts =
    DialTimeouts { connect: Duration::from_secs(2), keepalive: Duration::from_secs(5) };
/// The jitter with which clients connect to a new leader.
pub(super) const SHORTCUT_JITTER: Duration = Duration::from_millis(200);
/// The backoff before retrying a leader that failed to reply.
pub(super) const SHORTCUT_BACKOFF_MIN: Duration = Duration::from_secs(2);
pub(super) const SHORTCUT_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// The interval between checks that a member is connected. It doubles while none can be reached.
pub(super) const CONTACT_INTERVAL_MIN: Duration = Duration::from_secs(1);
pub(super) const CONTACT_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The minimum interval between replacements of a connection that leads to no member.
pub(super) const REDIAL_INTERVAL: Duration = Duration::from_millis(200);
/// How many new connections to an address may miss the members, before it no longer counts as a load balancer.
pub(super) const MAX_REDIALS: u32 = 8;
/// How long to keep opening a session after the last waiting command has given up. Otherwise a
/// series of commands with short deadlines would each start over.
pub(super) const SESSION_OPEN_GRACE: Duration = Duration::from_secs(2);
/// The timeout for telling the cluster that the session is closed.
pub(super) const SESSION_CLOSE_TIMEOUT: Duration = Duration::from_millis(300);

// Failover.

/// How long a node may apply nothing, once another member has applied all of that node's backlog.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_millis(250);
/// The same for a node that is making progress.
pub(super) const LAG_TIMEOUT: Duration = Duration::from_millis(1500);
/// The longest wait for the members' statuses in a check on a node.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a follower may serve nothing, before all its queries are also sent to another member.
pub(super) const HEDGE_DELAY: Duration = Duration::from_secs(3);
/// One query is copied sooner, but only this often, since each copy of a slow query adds load.
pub(super) const EARLY_HEDGE_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between decisions on whether to leave an overloaded node.
pub(super) const REBALANCE_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const SEARCH_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// How long one member may take to answer a search.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to avoid a node that failed to reply, so that the cluster can replace it as leader.
pub(super) const AVOID_PERIOD: Duration = Duration::from_secs(2);
/// The longest wait for a member to respond, before a node that has not joined answers for itself.
pub(super) const MEMBER_SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between probes for `leader_timeout`.
pub(super) const OUTAGE_PROBE_INTERVAL: Duration = Duration::from_millis(600);
/// After this long without a probe, the cluster may have recovered unnoticed.
pub(super) const OUTAGE_EXPIRY: Duration = Duration::from_secs(60);

/// Below this range, clients would flood the nodes with probes. Above it, they would stay with a
/// silent follower for longer, although leaving one needs no election.
const MIN_ELECTION_TIMEOUT: Duration = Duration::from_millis(100);
const MAX_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The durations that depend on how fast the cluster replaces a silent leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Timing {
    election_timeout: Duration,
    heartbeat_interval: Duration,
}

impl Default for Timing {
    /// The timing of a node with the default settings.
    fn default() -> Self {
        Timing { election_timeout: Duration::from_secs(1), heartbeat_interval: Duration::from_millis(200) }
    }
}

impl Timing {
    /// Returns the timing that a node reports.
    pub(super) fn reported_in(members: &MembersWire) -> Option<Self> {
        let election_timeout = Duration::from_millis(members.election_timeout_ms);
        (!election_timeout.is_zero()).then(|| Timing {
            election_timeout: election_timeout.clamp(MIN_ELECTION_TIMEOUT, MAX_ELECTION_TIMEOUT),
            heartbeat_interval: Duration::from_millis(members.heartbeat_interval_ms),
        })
    }

    /// The interval between polls for slow requests, which leave the fast path after one or two.
    pub(super) fn poll_interval(self) -> Duration {
        self.election_timeout / 10
    }

    /// How long a request waits before the client checks on its node.
    pub(super) fn first_check_delay(self) -> Duration {
        self.election_timeout / 5
    }

    /// The interval between checks on a node.
    pub(super) fn check_interval(self) -> Duration {
        (self.election_timeout * 3 / 4).min(Duration::from_millis(250))
    }

    /// How long a node at this distance from the client has to respond to a check.
    pub(super) fn check_timeout(self, round_trip: Duration) -> Duration {
        round_trip.saturating_mul(3).max(self.check_interval()).min(CHECK_TIMEOUT)
    }

    /// How long a leader and its follower may hear nothing of each other and still be in contact.
    pub(super) fn contact_timeout(self) -> Duration {
        let least = self.election_timeout.min(Duration::from_millis(400));
        self.heartbeat_interval.saturating_mul(2).max(least)
    }

    /// The first interval between searches for another member. It grows with each search, so that
    /// waiting clients do not overload a slow cluster.
    pub(super) fn search_interval(self) -> Duration {
        self.election_timeout * 3 / 5
    }

    /// How long a node may ignore status requests before the requests that cannot be retried fail.
    pub(super) fn silence_timeout(self) -> Duration {
        (self.election_timeout * 4).min(Duration::from_millis(1500))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported(election_timeout_ms: u64) -> Option<Timing> {
        Timing::reported_in(&MembersWire { election_timeout_ms, heartbeat_interval_ms: 200, ..MembersWire::default() })
    }

    #[test]
    fn a_silent_node_is_noticed_in_about_the_time_of_an_election() {
        for timeout_ms in [100, 200, 500, 1000] {
            let timing = reported(timeout_ms).unwrap();
            let noticed = timing.poll_interval() * 2 + timing.first_check_delay() + timing.check_interval();
            assert!(noticed <= Duration::from_millis(timeout_ms) * 6 / 5, "{timeout_ms}");
        }
    }

    #[test]
    fn a_distant_node_has_longer_to_respond() {
        let timing = reported(200).unwrap();
        let limit_ms = |round_trip_ms| timing.check_timeout(Duration::from_millis(round_trip_ms)).as_millis();
        assert_eq!([1, 250, 900].map(limit_ms), [150, 750, 1000]);
    }

    #[test]
    fn a_missing_timeout_is_unknown_and_an_extreme_one_is_limited() {
        assert_eq!(reported(0), None);
        assert_eq!(reported(1), reported(100));
        assert_eq!(reported(u64::MAX), Some(Timing::default()));
    }
}
