//! Backoff for failed snapshot transfers.
//!
//! Raft resends a snapshot as soon as it learns that the last attempt failed. A follower with a full disk
//! would be sent the entire state over and over. So the second consecutive failure, and all later ones, are
//! reported to raft only after a delay.

use std::collections::BTreeMap;

use crate::clock::Micros;
use crate::types::cluster::NodeId;

const FIRST: Micros = 250_000;
const LONGEST: Micros = 1_000_000;

#[derive(Debug, Default)]
struct Failures {
    /// The pause after the next failure.
    pause: Micros,
    /// The end of the present pause, or `None` if there is none.
    until: Option<Micros>,
}

/// The failures of each peer, kept from its first failure to the next success.
#[derive(Debug, Default)]
pub(crate) struct SendRetries(BTreeMap<NodeId, Failures>);

impl SendRetries {
    pub fn delivered(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }

    /// Whether to report this failure to raft now. If not, [`Self::over`] returns the peer later.
    pub fn failed(&mut self, peer: NodeId, now: Micros) -> bool {
        let failures = self.0.entry(peer).or_default();
        let pause = failures.pause;
        failures.pause = pause.saturating_mul(2).clamp(FIRST, LONGEST);
        failures.until = (pause > 0).then(|| now.saturating_add(pause));
        pause == 0
    }

    pub fn is_pausing(&self, peer: NodeId) -> bool {
        self.0.get(&peer).is_some_and(|failures| failures.until.is_some())
    }

    /// The peers whose pause has ended, each once.
    pub fn over(&mut self, now: Micros) -> Vec<NodeId> {
        let ended = self.0.iter_mut().filter(|(_, failures)| failures.until.is_some_and(|until| until <= now));
        ended
            .map(|(peer, failures)| {
                failures.until = None;
                *peer
            })
            .collect()
    }

    /// Forgets the peers that are not members any more.
    pub fn keep(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.0.retain(|peer, _| is_member(*peer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_in_a_row_is_told_later_up_to_a_limit_and_a_success_begins_anew() {
        let (mut retries, mut now, mut pauses) = (SendRetries::default(), 0, Vec::new());
        for _ in 0..8 {
            let begun = now;
            if !retries.failed(2, now) {
                assert!(retries.is_pausing(2) && !retries.is_pausing(3));
                while retries.over(now).is_empty() {
                    now += 100_000;
                }
            }
            assert!(!retries.is_pausing(2));
            pauses.push((now - begun) / 100_000);
        }
        assert_eq!(pauses, [0, 3, 5, 10, 10, 10, 10, 10]);
        retries.delivered(2);
        assert!(retries.failed(2, now));
    }
}
