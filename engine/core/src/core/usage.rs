//! Adds up the bytes that the core holds, for the node's budget (S37, byte budget).

use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::prepare::{PrepareStep, has_larger_queue};
use crate::requests::Requests;
use crate::requests::queries::Queries;
use crate::types::budget::{COPIES, CoreUsage, to_size};

pub(super) fn usage(
    local: &Local,
    consensus: &Consensus,
    pipeline: &ApplyPipeline,
    requests: &Requests,
    queries: &Queries,
    prepare: &PrepareStep,
) -> CoreUsage {
    let (log, pending, held) = (consensus.log(), requests.pending_bytes(), prepare.held_bytes());
    let persisted = consensus.persisted_index();
    let (appended, unwritten, own_commands) = match consensus.is_leader() {
        // A leader's entries share the buffers of its own pending commands. A follower receives them a second time.
        true => (requests.uncommitted_bytes(), 0, pending.commands),
        false => (log.cached_bytes_after(persisted.min(local.core_applied)), log.cached_bytes_after(persisted), 0),
    };
    let beyond_cache = appended.max(log.cached_bytes().saturating_sub(local.config.log_cache_size));
    let with_machine =
        pipeline.outstanding_bytes().saturating_add(prepare.round_bytes()).saturating_add(queries.asked_bytes());
    let total = [
        pending.all.saturating_sub(pending.calls),
        beyond_cache.saturating_add(held).saturating_sub(own_commands),
        log.fetched_bytes(),
        with_machine.saturating_mul(COPIES as u64),
    ];
    CoreUsage {
        pending: to_size(pending.all),
        uncommitted: to_size(if has_larger_queue(local) { appended } else { appended.saturating_add(held) }),
        unwritten: to_size(unwritten),
        cached: to_size(log.cached_bytes()),
        total: to_size(total.into_iter().fold(0, u64::saturating_add)),
    }
}
