//! The state quota (S28, state quota): its value, the entry that sets it, and the estimate of how much the commands in
//! flight will add to the state.

use std::collections::VecDeque;

use super::rejection::Rejection;
use crate::log_cache::entry_context::EntryKind;
use crate::requests::propose::Proposed;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::entry::Entry;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::prepare::PrepareMode;
use crate::types::request::Reply;
use crate::types::status::QuotaStatus;
use crate::Core;

/// The estimated bytes of state for each byte of a command, and for the command itself.
const STATE_BYTES_PER_BYTE: u64 = 8;
const STATE_BYTES_PER_COMMAND: u64 = 256;
/// The number of commands that a new leader lets into the log before it has seen what they add to the state.
const FIRST_BURST_COMMANDS: u64 = 16;

/// The quota that a member announces in its handshake.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AnnouncedQuota {
    /// 0 if it has none.
    pub bytes: u64,
    pub enforced: bool,
}

/// The commands that this leader has appended and not applied, and the growth that recent ones have caused.
#[derive(Default)]
pub(super) struct Growth {
    /// The last index, the count and the bytes of each append.
    appends: VecDeque<(u64, u64, u64)>,
    count: u64,
    bytes: u64,
    /// The bytes by which the state has grown since an append was last applied.
    grown: u64,
    /// The observed growth per command. It rises immediately, and halves with each smaller observation.
    per_command: Option<u64>,
}

impl Growth {
    pub fn appended(&mut self, last: u64, entries: &[Entry]) {
        let (count, bytes) = (entries.len() as u64, entries.iter().map(|entry| entry.data.len() as u64).sum());
        self.appends.push_back((last, count, bytes));
        self.count = self.count.saturating_add(count);
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub fn applied(&mut self, index: u64, quota: Option<u64>) {
        let before = self.count;
        while let Some((_, count, bytes)) = self.appends.front().copied().filter(|(last, ..)| *last <= index) {
            self.appends.pop_front();
            self.count = self.count.saturating_sub(count);
            self.bytes = self.bytes.saturating_sub(bytes);
        }
        self.per_command = self.per_command.or(quota.map(|quota| quota / FIRST_BURST_COMMANDS));
        if let Some(observed) = self.grown.checked_div(before.saturating_sub(self.count)) {
            self.per_command = self.per_command.map(|earlier| observed.max(earlier / 2));
            self.grown = 0;
        }
    }

    /// The bytes of state that this many commands, of this total size, may add.
    pub fn estimate(&self, count: u64, bytes: u64) -> u64 {
        let per_command = self.per_command.unwrap_or(u64::MAX).saturating_add(STATE_BYTES_PER_COMMAND);
        count.saturating_mul(per_command).saturating_add(bytes.saturating_mul(STATE_BYTES_PER_BYTE))
    }
}

impl Core {
    pub(crate) fn state_size_reported(&mut self, bytes: u64) {
        let before = self.state_size.replace(bytes).unwrap_or(bytes);
        let growth = &mut self.prepare.growth;
        if growth.count > 0 {
            growth.grown = growth.grown.saturating_add(bytes.saturating_sub(before));
        }
    }

    /// The cluster's quota, as far as this node has heard from the members.
    fn quota(&self) -> Option<AnnouncedQuota> {
        if self.cluster.state_quota > 0 {
            return Some(AnnouncedQuota { bytes: self.cluster.state_quota, enforced: true });
        }
        let own = AnnouncedQuota { bytes: self.config.state_quota, enforced: self.config.enforce_state_quota };
        let others = self.cluster.members().iter().filter_map(|member| Some(self.peers.info(member.id)?.quota));
        others.chain([own]).filter(|quota| quota.bytes > 0).min_by_key(|quota| (!quota.enforced, quota.bytes))
    }

    pub(super) fn enforced_quota(&self) -> Option<u64> {
        let can_enforce = self.config.prepare != PrepareMode::Never && self.has_prepare_format();
        self.quota().filter(|quota| quota.enforced && can_enforce).map(|quota| quota.bytes)
    }

    /// The bytes by which the state may still grow. `None` if no quota is enforced.
    pub(super) fn quota_room(&self) -> Option<u64> {
        Some(self.enforced_quota()?.saturating_sub(self.state_size.unwrap_or(0)))
    }

    /// Whether the unapplied commands and these further ones might not fit into the quota.
    pub(super) fn may_pass_quota(&self, count: u64, bytes: u64) -> bool {
        let Some(room) = self.quota_room() else {
            // The quota takes effect with the format.
            return self.awaits_format() && self.quota().is_some_and(|quota| quota.enforced);
        };
        let growth = &self.prepare.growth;
        self.pipeline.stands_at() < self.prepare.inherited
            || growth.estimate(count.saturating_add(growth.count), bytes.saturating_add(growth.bytes)) >= room
    }

    pub(super) fn quota_exceeded(&self) -> Rejection {
        let (size, quota) = (self.state_size.unwrap_or(0), self.quota().map_or(0, |quota| quota.bytes));
        let text = format!(
            "the state has {size} bytes and has reached its quota of {quota} bytes, so only commands that free space are accepted; \
             delete data or raise the state quota"
        );
        Rejection::new(ErrorCode::QuotaExceeded, &text)
    }

    /// `None` if the state machine reports no size.
    pub fn quota_status(&self) -> Option<QuotaStatus> {
        let size = self.state_size?;
        let limit = self.quota().map(|quota| quota.bytes);
        Some(QuotaStatus { size, limit, enforced: self.enforced_quota().is_some() })
    }

    /// Appends the entry that sets the cluster's quota. 0 returns to the members' own settings.
    pub(crate) fn propose_quota(&mut self, bytes: u64, node: NodeId, start: u64, sequence: u64) -> Result<Proposed> {
        self.follow_leadership();
        let refuse = |text: &str| Err(Error::not_done(ErrorCode::InvalidArgument, text).lasting());
        if self.config.prepare == PrepareMode::Never {
            return refuse("a state quota needs a state machine with state_size and frees_space methods");
        }
        if self.awaits_format() {
            return Ok(Proposed::Later);
        }
        if !self.has_prepare_format() {
            return refuse(
                "a state quota needs library format 2; upgrade every member, and wait until all are connected",
            );
        }
        let context = self.context(EntryKind::SetQuota, node, start, sequence);
        let entry = Entry { data: bytes.to_le_bytes().to_vec().into(), context, ..Entry::default() };
        let Some((index, term)) = self.append(vec![entry]) else { return Ok(Proposed::Later) };
        self.note_entry_for_all(index);
        Ok(Proposed::At(index, term))
    }

    pub(crate) fn apply_quota(&mut self, entry: &Entry, request: Option<u64>) {
        let mut cluster = ClusterState::clone(&self.cluster);
        cluster.state_quota = quota_of(&entry.data);
        self.set_cluster(entry.index, cluster);
        if let Some(request) = request {
            self.complete(request, Ok(Reply::Done));
        }
    }
}

/// Decodes the data of an [`EntryKind::SetQuota`].
pub(crate) fn quota_of(data: &[u8]) -> u64 {
    data.try_into().map_or(0, u64::from_le_bytes)
}
