//! Divergence: detecting, stopping and restarting nodes whose command outcomes differ from the majority's
//! (S17 divergence).

pub(super) mod compare;
pub(super) mod doubts;
pub(super) mod restart;
pub(super) mod votes;
