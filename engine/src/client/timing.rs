//! All durations of the client.

use std::time::Duration;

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
/// How long to wait for one node before retrying on the next, for requests that are safe to retry.
/// It doubles with each attempt, so that a slow cluster is not flooded with retries.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Extra time per byte of a command, to allow for its transfer to the node.
pub(super) const TRANSFER_TIME_PER_BYTE: Duration = Duration::from_micros(1);
/// If no paced request ends for this long, the next one is sent anyway. Those in flight may be
/// waiting for it, such as for the end of its transaction.
pub(super) const PACER_STALL_TIMEOUT: Duration = Duration::from_millis(250);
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
/// How long to keep opening a session after the last waiting command has given up. Otherwise a
/// series of commands with short deadlines would each start over.
pub(super) const SESSION_OPEN_GRACE: Duration = Duration::from_secs(2);
/// The timeout for telling the cluster that the session is closed.
pub(super) const SESSION_CLOSE_TIMEOUT: Duration = Duration::from_millis(300);

// Failover.

/// The interval between checks for slow requests, which leave the fast path after one or two.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The first interval between searches for another member. It grows with each search, so that
/// waiting clients do not overload a slow cluster.
pub(super) const SEARCH_INTERVAL: Duration = Duration::from_millis(600);
pub(super) const SEARCH_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// How long one member may take to answer a search.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node may ignore status requests before the requests that cannot be retried fail.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long to avoid a node that failed to reply, so that the cluster can replace it as leader.
pub(super) const AVOID_PERIOD: Duration = Duration::from_secs(2);
/// The longest wait for a member to respond, before a node that has not joined answers for itself.
pub(super) const MEMBER_SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// After this long without a probe, the cluster may have recovered unnoticed.
pub(super) const OUTAGE_EXPIRY: Duration = Duration::from_secs(60);
