//! The options for opening a log, and the result that an engine returns.

use std::path::Path;

use super::segment::SEGMENT_SIZE;
use super::traits::{LogReader, LogWriter};
use crate::cluster::NodeId;
use crate::config::LogEngine;
use crate::core::SessionNotes;
use crate::error::{Error, ErrorCode, Result};
use crate::log_state::LogState;

/// The options for opening a node's directory.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The node's id. Opening another node's directory fails with `WrongDirectory`.
    pub node_id: NodeId,
    /// The maximum size of the log on disk in bytes, or `None` for no quota. Writes that delete or compact may
    /// exceed it slightly.
    pub disk_quota: Option<u64>,
    /// The engine to use for a new log. An existing log is opened with the engine that created it.
    pub engine: LogEngine,
    /// The segment size in bytes once the log has grown, from 64 KiB to 1 GiB. It is capped at an eighth of
    /// `disk_quota`, but never below 64 KiB. A log with more than 128 such segments gets larger ones.
    pub segment_size: u64,
    /// The random id of this start of the node, which is recorded in the directory (S21, older copies). `None` if
    /// no node is being started.
    pub start: Option<u64>,
    /// Whether to open a directory even if it is known to be an older copy.
    pub accept_older_copy: bool,
    /// The applied index of a durable state machine. Session entries up to this index are collected while the log
    /// is validated.
    pub machine_applied: Option<u64>,
}

impl LogOptions {
    /// Returns the default options for this node.
    pub fn of(node_id: NodeId) -> Self {
        LogOptions {
            node_id,
            disk_quota: None,
            engine: LogEngine::default(),
            segment_size: SEGMENT_SIZE,
            start: None,
            accept_older_copy: false,
            machine_applied: None,
        }
    }

    /// Rejects a directory that belongs to another node, or that is known to be an older copy (S21, older copies).
    pub(crate) fn must_own(&self, directory: &Path, found: &LogState) -> Result<()> {
        if found.identity.node_id == self.node_id {
            let went_back = &found.identity.past.went_back;
            return match went_back.is_empty() || self.accept_older_copy {
                true => Ok(()),
                false => Err(Error::storage(ErrorCode::CorruptData, directory, went_back)),
            };
        }
        Err(Error::storage(
            ErrorCode::WrongDirectory,
            directory,
            format_args!(
                "the directory belongs to node {}, not to node {}; nothing was changed; give each node its \
                 own directory",
                found.identity.node_id, self.node_id
            ),
        ))
    }
}

/// An open log, as returned by its engine.
pub(crate) struct EngineLog {
    pub state: LogState,
    pub writer: Box<dyn LogWriter>,
    pub reader: Box<dyn LogReader>,
    pub clean: bool,
    pub session_notes: Option<SessionNotes>,
}
