//! Rejects commands that do not fit, on a leader whose state machine cannot judge them in the prepare step. Any command
//! may then add data.

use crate::apply::pipeline::ApplyPipeline;
use crate::local::Local;
use crate::log_cache::entry_bytes;
use crate::types::disk::Room;
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::machine_version::PREPARE_FORMAT;
use crate::types::prepare::PrepareMode;
use crate::types::rejection::Rejection;
use crate::types::wire::Forward;

/// The most disk space that `count` commands take, which have `bytes` in all.
pub(crate) fn room_for(pipeline: &ApplyPipeline, count: u64, bytes: u64) -> Room {
    Room::for_entries(entry_bytes(count, bytes), pipeline.is_durable())
}

pub(crate) fn no_room(local: &Local) -> Rejection {
    let reason = local.disk.as_ref().map_or("", |disk| &disk.reason);
    Rejection::new(ErrorCode::QuotaExceeded, &format!("the write was rejected, because {reason}"))
}

/// Whether the state machine can tell the leader which commands free space.
pub(super) fn can_judge(local: &Local) -> bool {
    local.config.prepare != PrepareMode::Never && local.cluster.format().number >= PREPARE_FORMAT
}

pub(crate) struct Admission<'a> {
    local: &'a Local,
    pipeline: &'a ApplyPipeline,
    left: Room,
}

impl<'a> Admission<'a> {
    /// `None` if these commands certainly fit, or if the prepare step will judge them.
    pub fn near_limit(local: &'a Local, pipeline: &'a ApplyPipeline, count: u64, bytes: u64) -> Option<Self> {
        let left = local.disk_room();
        let may_not_fit = room_for(pipeline, count, bytes).for_growth > left.for_growth;
        (may_not_fit && !can_judge(local)).then_some(Admission { local, pipeline, left })
    }

    /// Takes the room for one proposal. A retry may use the reserve: it may be committed already, which only its entry
    /// can tell. So may the commands that members reserve for themselves.
    pub fn check(&mut self, kind: EntryKind, data: &[u8], is_retry: bool) -> Result<()> {
        let needed = room_for(self.pipeline, 1, data.len() as u64);
        let fits = match is_retry || self.local.config.is_reserved(data) {
            true => needed.for_freeing <= self.left.for_freeing,
            false => needed.for_growth <= self.left.for_growth,
        };
        if !fits && matches!(kind, EntryKind::Command | EntryKind::CommandInSession) {
            return Err(self.error(is_retry));
        }
        self.left = self.left.less(needed);
        Ok(())
    }

    /// Takes the room for all proposals of a forward, which share one answer.
    pub fn check_forward(&mut self, forward: &Forward) -> Result<()> {
        let proposals = forward.proposals.iter().filter_map(|proposal| {
            let is_retry = proposal.place.is_some_and(|place| place.retry);
            Some((EntryKind::from_number(proposal.kind)?, &proposal.data, is_retry))
        });
        let checked = proposals.clone().try_for_each(|(kind, data, is_retry)| self.check(kind, data, is_retry));
        checked.map_err(|_| self.error(proposals.clone().any(|(.., is_retry)| is_retry)))
    }

    /// The rejection of a retry is not final, so that its caller keeps trying to learn the outcome.
    fn error(&self, is_retry: bool) -> Error {
        let error = no_room(self.local).error();
        match is_retry {
            true => Error::not_done(ErrorCode::Overloaded, error.message),
            false => error,
        }
    }
}
