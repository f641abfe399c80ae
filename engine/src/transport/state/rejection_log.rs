//! Rate-limits log messages about rejected callers, so that unknown callers cannot fill the disk.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::sys::locks::lock;

/// The minimum interval between messages about the same host and reason.
const PAUSE: Duration = Duration::from_secs(60);
/// The maximum number of (host, reason) pairs to track. While the table is full, other pairs are not logged.
const KINDS: usize = 64;

#[derive(Default)]
pub struct RejectionLog {
    /// For each host and reason: the time of the last line, and the number of callers since then.
    told: Mutex<HashMap<(IpAddr, String), (Instant, u64)>>,
}

impl RejectionLog {
    /// Returns the line for the log. Returns `None` if the same was logged less than [`PAUSE`] ago,
    /// or if too many others were.
    pub fn line(&self, what: &str, from: SocketAddr, reason: String, now: Instant) -> Option<String> {
        let mut told = lock(&self.told);
        let over = |at: Instant| now.saturating_duration_since(at) >= PAUSE;
        let line = format!("rejected a {what} from {from}: {reason}");
        let key = (from.ip(), reason);
        if let Some((at, untold)) = told.get_mut(&key) {
            if !over(*at) {
                *untold = untold.saturating_add(1);
                return None;
            }
            let line = format!("{line} (repeated {untold} times since it was last logged)");
            (*at, *untold) = (now, 0);
            return Some(line);
        }
        if told.len() >= KINDS {
            told.retain(|_, (at, _)| !over(*at));
        }
        (told.len() < KINDS).then(|| {
            told.insert(key, (now, 0));
            line
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_and_reason_is_told_once_in_a_while_and_not_more_than_so_many() {
        let rejections = RejectionLog::default();
        let start = Instant::now();
        let line = |host: u8, reason: &str, after: u64| {
            rejections.line(
                "connection",
                ([10, 0, 0, host], 7).into(),
                reason.into(),
                start + Duration::from_secs(after),
            )
        };
        assert_eq!(line(1, "a", 0).as_deref(), Some("rejected a connection from 10.0.0.1:7: a"));
        assert!(line(2, "a", 1).is_some() && line(1, "b", 1).is_some(), "another host, another reason");
        assert_eq!((line(1, "a", 1), line(1, "a", 59)), (None, None));
        assert!(line(1, "a", 60).unwrap().ends_with("a (repeated 2 times since it was last logged)"));
        let lines = (0..=255).filter(|host| line(*host, "c", 61).is_some()).count();
        assert_eq!(lines, KINDS - 1, "those told a minute ago made room");
        assert!(line(9, "d", 62).is_none() && line(9, "d", 200).is_some());
    }
}
