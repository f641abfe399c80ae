//! The state that a node's handles and its driver share.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex};

use tokio::sync::mpsc;

use super::call_marker::CallMarker;
use super::durations::Histograms;
use super::inbox::{InboxState, Input};
use super::open::Opened;
use super::options::NodeOptions;
use super::snapshot_io::SnapshotFiles;
use crate::budget::{Budget, Limits};
use crate::status::{Role, Status};

pub(crate) struct NodeShared {
    pub status: Mutex<Status>,
    pub durations: Arc<Histograms>,
    pub call_marker: Arc<CallMarker>,
    pub files: SnapshotFiles,
    pub inbox_state: Arc<InboxState>,
    pub budget: Budget,
    pub ended: Mutex<bool>,
    pub end: Condvar,
}

impl NodeShared {
    pub(super) fn new(options: &NodeOptions, opened: &Opened, inbox: mpsc::UnboundedSender<Input>) -> Self {
        let status = Status {
            node_id: options.node_id,
            addr: options.raft_addr.clone(),
            role: Role::Waiting,
            term: opened.log.hard_state.term,
            leader_id: None,
            last_index: opened.log.last_index,
            commit_index: opened.log.hard_state.commit,
            applied_index: 0,
            snapshot_index: opened.log.snapshot.as_ref().map_or(0, |s| s.index),
            voters: Vec::new(),
            learners: Vec::new(),
            peers: BTreeMap::new(),
            error: None,
            uptime: None,
            log_time_ahead: None,
            cluster: None,
            versions: None,
            format: None,
            languages: None,
            quota: None,
            disk: None,
            code_notice: None,
            store_notice: None,
            store_alarm: None,
            switch_blocker: None,
            switch_check_index: None,
            other_code: Default::default(),
            canary: None,
            outvoted: None,
            verification: None,
            repair: None,
            erasure: None,
            release: None,
            security: Some(opened.security.status()),
            certificate_expires: None,
            certificate_renewal_due: None,
            certificate_path: None,
            replies: None,
            shares: Vec::new(),
            slow_members: Vec::new(),
            overloaded: false,
            sustained_overload: false,
            overload_timeouts: 0,
            failing_tasks: Vec::new(),
            awaited_voters: Vec::new(),
        };
        NodeShared {
            status: Mutex::new(status),
            durations: Arc::default(),
            call_marker: Arc::default(),
            files: SnapshotFiles::new(opened.snapshots.clone()),
            inbox_state: Arc::default(),
            budget: Budget::new(Limits::of(&options.config), move || drop(inbox.send(Input::RepliesRead))),
            ended: Mutex::new(false),
            end: Condvar::new(),
        }
    }
}
