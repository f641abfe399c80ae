//! The simulator: many real cores, a network, disks and clocks in one thread, from one seed.
//!
//! No rule of Raft is repeated here. The checks are in [`oracle`] and [`checks`], the faults in
//! [`faults`], and the requests of clients in [`requests`].
//!
//! The modules form layers, which `docs/internals/simulator.md` lists.

pub mod act;
pub mod applying;
pub mod checks;
pub mod client_state;
pub mod confirming;
pub mod disk;
pub mod draws;
pub mod event;
pub mod event_loop;
pub mod failover;
pub mod faults;
pub mod files;
pub mod fingerprint;
pub mod generate;
pub mod history;
pub mod host;
pub mod integrity;
pub mod leaders;
pub mod links;
pub mod losses;
pub mod machine;
pub mod network;
pub mod oracle;
pub mod perform;
pub mod process;
pub mod profile;
pub mod record;
pub mod releases;
pub mod replies;
pub mod requests;
pub mod run;
pub mod script;
mod session_order;
pub mod sessions;
pub mod shrink;
pub mod stopping;
pub mod tolerance;
pub mod units;
pub mod world;
pub mod writing;
