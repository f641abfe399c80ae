//! Logs when a member becomes slow, and when it has recovered (S42, choice of leader).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::NodeId;
use crate::status::SlowMember;

/// How long a member must not be slow before that is logged, so that one near the limit does not flood the log.
const RECOVERY_TIME: Duration = Duration::from_secs(30);

/// When each member that has been logged was last slow.
#[derive(Default)]
pub(super) struct SlowMemberLog(BTreeMap<NodeId, Duration>);

impl SlowMemberLog {
    /// Returns the messages to log.
    pub fn update(&mut self, uptime: Duration, slow: &[SlowMember]) -> Vec<String> {
        let mut messages = Vec::new();
        for SlowMember { node_id, cause, delay } in slow {
            if self.0.insert(*node_id, uptime).is_none() {
                let millis = delay * 1e3;
                messages.push(format!("node {node_id} is slow: its {cause} delays work by {millis:.0} ms"));
            }
        }

        self.0.retain(|id, last_slow| {
            let has_recovered = uptime.saturating_sub(*last_slow) >= RECOVERY_TIME;
            if has_recovered {
                messages.push(format!("node {id} is no longer reported as slow"));
            }
            !has_recovered
        });
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_near_the_limit_is_logged_once() {
        let mut log = SlowMemberLog::default();
        let slow = [SlowMember { node_id: 2, cause: "disk".into(), delay: 0.2 }];
        let update = |second| {
            let is_slow = second < 100 && second % 10 == 0;
            log.update(Duration::from_secs(second), if is_slow { &slow } else { &[] })
        };
        let messages: Vec<String> = (0..200).flat_map(update).collect();
        assert_eq!(
            messages,
            ["node 2 is slow: its disk delays work by 200 ms", "node 2 is no longer reported as slow"]
        );
    }
}
