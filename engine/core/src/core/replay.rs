//! Computes what a log delivers to the state machine, without a node. It has no rules of its own:
//! each entry goes through the same batch builder and settings as in a core.

use std::sync::Arc;

use super::settings::{after_founding, after_setting};
use crate::apply::batch::{BatchBuilder, BatchResult};
use crate::apply::pipeline::Staged;
use crate::apply::sessions::Sessions;
use crate::compatibility::entry_too_new;
use crate::machine_versions::version_named_by;
use crate::types::cluster::ClusterState;
use crate::types::config::Config;
use crate::types::entry::Entry;
use crate::types::entry_context::{Context, is_conf_change};
use crate::types::entry_kind::EntryKind;
use crate::types::error::Error;
use crate::types::log_state::SnapshotMeta;
use crate::types::machine::ApplyBatch;
use crate::types::machine_version::MachineVersion;

/// The state that decides which of the next entries take effect.
pub struct Replay {
    cluster: ClusterState,
    sessions: Sessions,
    staged: Option<Staged>,
    activations: Vec<MachineVersion>,
}

impl Replay {
    /// Starts after a snapshot, whose encoded session table is `sessions`.
    pub fn after(snapshot: &SnapshotMeta, sessions: &[u8]) -> Result<Self, String> {
        Ok(Replay {
            cluster: snapshot.cluster.clone(),
            sessions: Sessions::decode(sessions, Config::default().max_sessions, snapshot.index)?,
            staged: None,
            activations: Vec::new(),
        })
    }

    /// The versions that the state machine was told to activate, each with its entry's index.
    pub fn activations(&self) -> &[MachineVersion] {
        &self.activations
    }

    /// The changes of the library format, including those before the snapshot.
    pub fn formats(&self) -> &[MachineVersion] {
        self.cluster.formats()
    }

    /// Processes the next entries of the log, and returns the commands to apply.
    pub fn advance(&mut self, entries: Vec<Entry>) -> Result<Vec<ApplyBatch>, Error> {
        let entries = Arc::new(entries);
        let mut batches = Vec::new();
        for (at, entry) in entries.iter().enumerate() {
            if let Some(cluster) = self.cluster_after(entry) {
                self.cluster = cluster;
            }

            let built = self.build_batch(&entries, at);
            if let Some(index) = built.too_new {
                return Err(entry_too_new(index));
            }
            if !built.sets_version {
                batches.push(built.batch);
            } else if let Some(version) = version_named_by(entry) {
                self.activations.push(MachineVersion { since: entry.index, ..version });
            }
        }
        Ok(batches)
    }

    fn cluster_after(&self, entry: &Entry) -> Option<ClusterState> {
        if is_conf_change(entry) {
            return None;
        }
        match Context::of(entry)?.kind {
            EntryKind::Founding => after_founding(&self.cluster, entry),
            kind => after_setting(&self.cluster, kind, entry),
        }
    }

    /// Builds a batch from one entry, like a follower that supports every version.
    fn build_batch(&mut self, entries: &Arc<Vec<Entry>>, at: usize) -> BatchResult {
        let mut builder = BatchBuilder {
            proposer: (0, 0),
            max_entries: 1,
            max_bytes: u64::MAX,
            verify_results_after: 0,
            supports_version: true,
            can_switch: true,
            sessions: &mut self.sessions,
            staged: &mut self.staged,
            own_session: None,
            applied_before: 0,
            cluster: &self.cluster,
            result: BatchResult::default(),
        };
        builder.add(entries, at, |_| None);
        builder.result
    }
}
