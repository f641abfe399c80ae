//! The addresses at which a client looks for its cluster. It has no I/O and no clock.
//!
//! A node's list of members may be out of date, because the node is behind, was removed, or has not joined. So any
//! list adds addresses, but only that of the newest leader removes them. An outdated address costs a failed connection,
//! whereas a forgotten one could cost the cluster.

use std::sync::Mutex;

use crate::address;
use crate::sys::locks::lock;
use crate::transport::MembersWire;

/// The lists come from the network, so their total size is limited. The oldest addresses are dropped first.
const MAX_LISTED: usize = 64;

#[derive(Default)]
struct Listed {
    addrs: Vec<String>,
    /// The highest term of any list.
    term: u64,
}

pub(super) struct Members {
    /// The addresses that the application configured. They are never forgotten.
    pub(super) configured: Vec<String>,
    listed: Mutex<Listed>,
}

impl Members {
    pub(super) fn new(configured: Vec<String>) -> Self {
        Members { configured, listed: Mutex::default() }
    }

    /// Records the list that a node has sent.
    pub(super) fn learn(&self, list: &MembersWire) {
        let is_valid = |addr: &&String| address::dialable("addrs", addr, false).is_ok();
        let mut addrs: Vec<String> = list.addrs.iter().filter(is_valid).cloned().collect();

        let mut listed = lock(&self.listed);
        let is_from_newest_leader = list.leads && list.term >= listed.term;
        if !is_from_newest_leader {
            listed.addrs.retain(|addr| !addrs.contains(addr));
            addrs.append(&mut listed.addrs);
        }
        addrs.truncate(MAX_LISTED);
        *listed = Listed { addrs, term: listed.term.max(list.term) };
    }

    /// Whether the nodes name this address as that of a member.
    pub(super) fn is_listed(&self, addr: &str) -> bool {
        lock(&self.listed).addrs.iter().any(|listed| listed == addr)
    }

    /// Returns the configured addresses, followed by the listed ones. This client may be unable to reach the latter.
    pub(super) fn all(&self) -> Vec<String> {
        let listed = lock(&self.listed);
        let discovered = listed.addrs.iter().filter(|addr| !self.configured.contains(addr));
        self.configured.iter().chain(discovered).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Each change replaces the oldest of three members, and every other one has a new leader.
    fn list_after(changes: u64, leads: bool) -> MembersWire {
        let addrs = (changes..changes + 3).map(|id| format!("node-{id}:1")).collect();
        MembersWire { addrs, term: changes / 2, leads, ..MembersWire::default() }
    }

    #[test]
    fn only_the_newest_leader_removes_addresses() {
        let members = Members::new(vec!["node-0:1".into()]);
        members.learn(&list_after(1, false));
        members.learn(&list_after(4, false));
        members.learn(&list_after(2, true));
        assert_eq!(members.all().len(), 7);

        members.learn(&list_after(4, true));
        assert_eq!(members.all(), ["node-0:1", "node-4:1", "node-5:1", "node-6:1"]);
        assert!(!members.is_listed("node-0:1"));
    }

    #[test]
    fn invalid_addresses_are_ignored_and_the_oldest_are_dropped_at_the_limit() {
        let members = Members::new(Vec::new());
        members.learn(&MembersWire { addrs: vec!["no port".into()], ..MembersWire::default() });
        assert!(members.all().is_empty());

        (0..1000).for_each(|changes| members.learn(&list_after(changes, false)));
        assert_eq!(members.all().len(), MAX_LISTED);
        assert!(members.is_listed("node-1001:1") && !members.is_listed("node-0:1"));
    }

    proptest! {
        #[test]
        fn outdated_lists_never_hide_a_current_member(
            steps in prop::collection::vec((any::<bool>(), 0..40u64, any::<bool>()), 1..40),
        ) {
            let members = Members::new(Vec::new());
            for (changes, (is_from_leader, lag, has_led)) in (0u64..).zip(steps) {
                let current = list_after(changes, is_from_leader);
                members.learn(&current);

                // A leader's own lists arrive in order, so only that of an earlier term can be late.
                let mut outdated = list_after(changes.saturating_sub(lag), false);
                outdated.leads = has_led && outdated.term < current.term;
                members.learn(&outdated);
                prop_assert!(current.addrs.iter().all(|addr| members.is_listed(addr)));
            }
        }
    }
}
