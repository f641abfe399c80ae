//! A node's server: it listens, accepts connections, and routes their requests.

pub(crate) mod bind;
pub(crate) mod certificate_watch;
pub(crate) mod guard;
pub(crate) mod listen;
pub(crate) mod service;
