//! Delivery of committed entries to the state machine, and handling of their outcomes.

pub(super) mod answers;
pub(super) mod batch;
#[cfg(test)]
mod client_session_tests;
pub(super) mod delay;
#[cfg(test)]
mod durable_machine_tests;
pub(super) mod pipeline;
mod result_index;
pub(super) mod session_notes;
pub(super) mod sessions;
