//! Membership changes: the requests, the raft conf changes that implement them, and the goals that show when
//! they are complete (S12, ids are never reused; S13, members at their index).
//!
//! `plan` rejects changes that are invalid for the current member list. The leader checks everything that
//! depends on the members' progress in `propose`: whether a learner has
//! caught up, and whether a `majority` of the voters would be reachable.

pub(super) mod change;
pub(super) mod growth;
#[cfg(test)]
mod leave_tests;
mod majority;
#[cfg(test)]
mod majority_tests;
pub(super) mod own_address;
pub(super) mod plan;
pub(super) mod propose;
#[cfg(test)]
mod propose_tests;
