//! Peers: their identities, their handshakes, and which of them this node listens to (S11, cluster bootstrap).

pub(super) mod bootstrap;
pub(super) mod copies;
#[cfg(test)]
mod copies_tests;
pub(crate) mod handshake;
#[cfg(test)]
pub(crate) mod handshake_tests;
pub(super) mod languages;
pub(super) mod left_behind;
pub(super) mod moves;
#[cfg(test)]
mod moves_tests;
pub(super) mod newcomers;
pub(super) mod old_release;
pub(super) mod older_copies;
pub(super) mod original;
mod reports;
pub(super) mod rivals;
#[cfg(test)]
mod rivals_tests;
pub(super) mod roll_calls;
pub(super) mod table;
mod unknown;
