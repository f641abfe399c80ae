//! Holds back any node whose state differs from that of an agreeing majority, until a repair (S25, state digests).
//!
//! Unlike a canary, such a node has no release to blame, and may be the one that is right. So it keeps applying
//! commands and storing snapshots, which keeps its log short and its state ready for a repair. It only withholds that
//! state from callers and members.

use super::decision::{Facts, outvoting_majority};
use crate::local::Local;
use crate::types::ids::nodes;
use crate::types::releases::ReleaseRecord;

/// Sets or clears the mark. `finished_repair` is the index of the latest repair that this node has finished.
pub(super) fn review(record: &mut ReleaseRecord, facts: &Facts<'_>, finished_repair: u64) {
    record.outvoted.take_if(|outvoted| outvoted.index < finished_repair);
    if record.outvoted.is_none() && !record.is_invalid() {
        record.outvoted = outvoting_majority(facts, record);
    }
}

/// Explains why this node is held back, and the way out. `obstacle` is what keeps it from finishing a repair.
pub(super) fn explain(local: &Local, obstacle: Option<String>) -> Option<String> {
    let outvoted = local.identity.releases.outvoted.as_ref()?;
    let part = if outvoted.label.is_empty() { "it" } else { &outvoted.label };
    let (index, majority) = (outvoted.index, nodes(&outvoted.majority));
    let obstacle = obstacle.map_or_else(String::new, |obstacle| format!(". It also reports: {obstacle}"));

    Some(format!(
        "its state is outvoted, because {part} differed at index {index} from {majority}. Fix the cause, and run \
         `raftify_cli repair ADDR --from {}`, or `--from {}` if the majority is wrong{obstacle}",
        outvoted.majority.first()?,
        local.id
    ))
}
