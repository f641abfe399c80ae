//! Delivery of committed entries to the state machine, and handling of their outcomes.

mod batch;
#[cfg(test)]
mod client_session_tests;
mod committed;
pub(super) mod delay;
#[cfg(test)]
mod durable_machine_tests;
pub(super) mod pipeline;
pub(super) mod session_notes;
pub(super) mod sessions;
mod staged;
