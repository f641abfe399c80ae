//! Commands that span entries (S34, fragments), on the leader. The state machine answers such a command with one
//! fragment in each round, and then with the entry that completes it.
//!
//! Invariant: in this leader's log, a first fragment is followed by the completing entry or by an empty fragment before
//! any other entry that changes the state or the session table. Only the end of the term can cut that short.

use super::PrepareStep;
use super::held::Ticket;
use crate::actions::Actions;
use crate::apply::pipeline::ApplyPipeline;
use crate::local::Local;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::machine_version::FRAGMENT_FORMAT;
use crate::types::prepare::{PrepareMode, PrepareVerdict};

/// The command whose fragments end the log.
#[derive(Clone, Copy)]
pub(super) struct Spanning {
    /// `None` once it is certain not to complete.
    pub ticket: Option<Ticket>,
    /// The size of its fragments so far.
    pub bytes: u64,
}

/// Checks that a state machine uses [`PrepareVerdict::Fragment`] as it must.
pub(super) fn check_fragments(local: &Local, verdicts: &[PrepareVerdict]) -> Result<()> {
    let mut rest = verdicts.iter().skip_while(|verdict| !matches!(verdict, PrepareVerdict::Fragment(_)));
    let Some(PrepareVerdict::Fragment(data)) = rest.next() else { return Ok(()) };
    let rule = if local.config.prepare != PrepareMode::Always || local.cluster.format().number < FRAGMENT_FORMAT {
        "fragments need prepare = always and library format 3"
    } else if data.is_empty() {
        "a fragment must not be empty"
    } else if rest.any(|verdict| *verdict != PrepareVerdict::Wait) {
        "the commands after a fragment must wait"
    } else {
        return Ok(());
    };
    Err(Error::unknown(ErrorCode::MachineFailed, format!("the state machine gave an invalid verdict: {rule}")))
}

/// Explains why the log cannot take fragments of this total size. No snapshot can free them before the command
/// completes, and a node stops when its log reaches the disk quota.
pub(super) fn exceeds_disk_quota(local: &Local, bytes: u64) -> Option<String> {
    let quota = local.config.disk_quota.filter(|quota| bytes > quota / 4)?;
    Some(format!(
        "the command needs more than a quarter of disk_quota ({quota}) in the log; split the command or raise the quota on \
         every node"
    ))
}

impl PrepareStep {
    /// Whether the log ends with the fragments of a command. Entries that change the state must then wait.
    pub(crate) fn has_open_fragments(&self) -> bool {
        self.spanning.is_some()
    }

    /// Gives up the command whose fragments end the log, if there is one.
    pub(super) fn abandon_fragments(&mut self) {
        if let Some(spanning) = &mut self.spanning {
            spanning.ticket = None;
        }
    }

    /// Discards a command that will not complete, for example because its deadline has passed. If this returns true, the
    /// caller must append an empty fragment.
    ///
    /// It continues while no request waits for it, because a client may be between two attempts.
    pub(crate) fn discard_abandoned(&mut self, pipeline: &mut ApplyPipeline, out: &mut Actions) -> bool {
        let Some(Spanning { ticket, .. }) = self.spanning.filter(|_| self.round.is_none()) else { return false };
        if ticket.is_some_and(|ticket| self.held.get(ticket).is_some()) {
            return false;
        }
        self.discard_round(pipeline, out);
        self.spanning = None;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Core;
    use crate::test_cores::lone_leader;
    use crate::types::machine::{MachineAnswer, MachineRequest};
    use crate::types::request::Request;

    fn preparing_leader() -> Core {
        let mut core = lone_leader();
        (core.local.config.prepare, core.local.config.format) = (PrepareMode::Always, FRAGMENT_FORMAT);
        core.local.config.activate_format = true;
        core
    }

    /// Answers every offer of a command with this fragment. Returns the sizes of the applied commands, and the error.
    fn run(core: &mut Core, fragment: &[u8]) -> (Vec<usize>, Error) {
        let (mut sizes, mut error) = (Vec::new(), None);
        for turn in 0..100 {
            if turn == 10 {
                core.submit(1, Request::Propose("large".into()), None);
            }
            let actions = core.poll();
            let failures = actions.completions.into_iter().filter_map(|completion| completion.result.err());
            error = error.or(failures.chain(actions.stop.and_then(Result::err)).next());
            actions.writes.iter().for_each(|write| core.written(write.number));
            for request in actions.machine {
                core.machine_answer(match request {
                    MachineRequest::Prepare(batch) => {
                        let verdict = PrepareVerdict::Fragment(fragment.to_vec().into());
                        MachineAnswer::Prepared {
                            id: batch.id,
                            verdicts: vec![verdict; batch.proposals.len()],
                            in_transaction: false,
                        }
                    }
                    MachineRequest::Apply(batch) => {
                        sizes.extend(batch.commands().map(|(_, data)| data.len()));
                        MachineAnswer::Applied { id: batch.id, outcomes: Vec::new() }
                    }
                    _ => continue,
                });
            }
        }
        (sizes, error.unwrap())
    }

    #[test]
    fn s34_fragments_cannot_fill_the_disk_quota() {
        let mut core = preparing_leader();
        core.local.config.disk_quota = Some(1 << 20);
        let (sizes, error) = run(&mut core, &[1; 100_000]);
        assert_eq!((sizes, error.code), (vec![100_000, 100_000, 0], ErrorCode::ProposalTooLarge));
        assert!(error.message.contains("disk_quota"), "{error}");
    }

    #[test]
    fn s34_an_empty_fragment_is_a_fault_of_the_state_machine() {
        let (sizes, error) = run(&mut preparing_leader(), &[]);
        assert_eq!((sizes, error.code), (vec![], ErrorCode::MachineFailed));
    }
}
