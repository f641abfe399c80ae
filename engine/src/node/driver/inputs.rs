//! The driver's inputs from its own process: requests of callers, and answers of the state machine,
//! the log thread and the threads that write snapshots.

use std::time::Duration;

use bytes::Bytes;

use super::Driver;
use crate::client;
use crate::core::Micros;
use crate::error::{Error, ErrorCode};
use crate::machine::MachineAnswer;
use crate::node::inbox::{Input, QueryAnswer};
use crate::node::threads::Work;
use crate::request::{Request, Ticket, Timeout, Token};
use crate::tasks::TaskOutcome;

const ERASURE_TASK: &str = "erasure";

impl Driver {
    pub(super) fn input(&mut self, input: Input) {
        match input {
            Input::Proposals { proposals, timeout } => {
                let timeout = self.take_proposals(&proposals, timeout);
                self.core.propose(proposals, timeout);
            }
            Input::SeparateProposals { proposals, timeout } => {
                let timeout = self.take_proposals(&proposals, timeout);
                self.core.propose_each(proposals, timeout);
            }
            Input::ProposalsInSession { proposals, timeout } => {
                let timeout = self.take_proposals(&proposals, timeout);
                self.core.propose_in_session(proposals, timeout);
            }
            Input::Withdraw(tokens) => self.core.withdraw(&tokens.into_iter().collect()),
            Input::Request { token, mut request, timeout } => {
                if let Request::Query(query) = &mut request {
                    query.account = Some(self.local_account.clone());
                }
                self.shared.inbox_state.taken(1, request.command_bytes() as u64);
                let timeout = self.timeout(timeout, self.default_timeout(&request));
                self.core.submit(token, request, timeout);
            }
            Input::Reads { tokens, timeout } => {
                self.shared.inbox_state.taken(tokens.len() as u64, 0);
                let timeout = self.timeout(timeout, self.options.config.request_timeout);
                for token in tokens {
                    self.core.submit(token, Request::Read, timeout);
                }
            }
            Input::Join { token, ticket, timeout } => {
                self.shared.inbox_state.taken(1, 0);
                self.join(token, &ticket, timeout);
            }
            Input::PrepareStop { token, timeout } => {
                self.shared.inbox_state.taken(1, 0);
                self.core.prepare_stop(token, self.timeout(timeout, self.options.config.conf_change_request_timeout));
            }
            Input::JoinFailed { token, error } => self.core.abandon(token, error),
            Input::Answer(answer) => {
                match &answer {
                    MachineAnswer::Restored { id } => self.shared.files.restored(*id),
                    MachineAnswer::Digested { digest, .. } => self.tasks.digested(digest),
                    _ => {}
                }
                self.core.machine_answer(answer);
            }
            Input::TimedAnswer(answer, time) => {
                self.core.note_batch_time(time);
                self.core.machine_answer(answer);
            }
            Input::ChargedAnswer(answer, charge) => {
                self.core.machine_answer(answer);
                self.charges.extend(charge);
            }
            Input::QueriesAnswered(answers) => {
                for (id, answer) in answers {
                    match answer {
                        QueryAnswer::Kept(outcome, _charge) => self.core.query_answered(id, outcome),
                        QueryAnswer::Dropped { bytes } => {
                            self.core.machine_answer(MachineAnswer::QueryResultDropped { id, bytes });
                        }
                    }
                }
            }
            Input::RepliesRead => {}
            Input::SnapshotWhole { id, result } => {
                self.complete_snapshot(id, result);
                if self.delayed_snapshot == Some(id) {
                    let text = "a snapshot waits, because this process may have caused a rejection that it includes";
                    self.log(slog::Level::Info, "storage", || text.into());
                }
            }
            Input::SnapshotDone { id, result } => match self.backups.ended(id, result) {
                Ok(file) => self.core.snapshot_made(id, file),
                Err(reason) => self.core.snapshot_failed(id, reason),
            },
            Input::SnapshotDamaged { index, error } => self.snapshot_lost(index, error),
            Input::Setting(name, value) => self.change_setting(&name, &value),
            Input::Task(name, outcome) => self.tasks.report(&name, outcome),
            Input::Written(number) => {
                self.core.written(number);
                self.answer_greetings();
            }
            Input::Fetched { id, entries } => self.core.fetched(id, entries),
            Input::DiskFailed(error) => self.disk_failed(error),
            Input::DiskMeasured(usage) => self.core.disk.measured(usage),
            Input::FilesChecked(lost) => self.files_checked(*lost),
            Input::WriteRefused(reason) => self.core.disk.write_refused(reason),
            Input::LogSealed(last_index) => self.core.log_sealed(last_index),
            Input::LogPurged(erasure) => drop(self.threads.work.send(Work::Purge(self.directory.clone(), erasure))),
            Input::FilesPurged(saved_states) => {
                self.core.files_purged(saved_states);
                self.tasks.report(ERASURE_TASK, TaskOutcome::Succeeded);
                self.log(slog::Level::Info, "storage", || "deleted data is erased from this node's files".into());
            }
            Input::ErasureStepFailed(error) => {
                let text = format!("it cannot erase deleted data, and keeps trying: {}", error.message);
                self.tasks.report(ERASURE_TASK, TaskOutcome::Failed(text));
                self.core.erasure_step_failed(error.message);
            }
            #[cfg(test)]
            Input::Run(_, job) => job(),
            Input::Panicked(what) => self.core.fail(Error::unknown(ErrorCode::Internal, what)),
            Input::Close(timeout) => self.begin_close(timeout),
        }
    }

    /// Completes the file of a snapshot whose state is written, or leaves that to a later tick.
    pub(super) fn complete_snapshot(&mut self, id: u64, result: Result<(), String>) {
        if result.is_ok() && self.core.must_delay_snapshot(id) {
            self.delayed_snapshot = Some(id);
            return;
        }
        let sessions = self.core.snapshot_sessions(id);
        let result = result.and_then(|()| sessions.ok_or_else(|| "the caller is no longer waiting".into()));
        let inbox = self.inbox.clone();
        self.shared.files.complete(id, result, move |result| {
            // A node that has ended needs no snapshot, so a failed send does not matter.
            let _ = inbox.send(Input::SnapshotDone { id, result });
        });
    }

    fn change_setting(&mut self, name: &str, value: &str) {
        let changed = self.options.config.change(name, value);
        let is_routine = matches!(
            name,
            "activate_format"
                | "code_error"
                | "code_notice"
                | "enforce_derived_quotas"
                | "leader_job"
                | "machine_paused"
                | "machine_progress"
                | "prepare_command_size"
                | "prepare_room"
                | "snapshot_overhead"
                | "store_disk_room"
                | "store_notice"
                | "store_alarm"
                | "switch_blocker"
                | "switch_checked_index"
        );
        let level = if is_routine { slog::Level::Debug } else { slog::Level::Info };
        // The application reports these so often that they would flood even a debug log.
        if name != "shares" {
            self.log(level, "raft", || match &changed {
                Ok(()) => format!("the setting {name} is now {value}"),
                Err(error) => format!("the setting {name} was not changed: {}", error.message),
            });
        }
        self.core.set_config(self.options.config.clone());
    }

    /// Notes that these proposals have left the inbox. Returns their timeout.
    fn take_proposals(&self, proposals: &[(Token, Bytes)], timeout: Timeout) -> Option<Micros> {
        let bytes = proposals.iter().map(|(_, data)| data.len() as u64).sum();
        self.shared.inbox_state.taken(proposals.len() as u64, bytes);
        self.timeout(timeout, self.options.config.request_timeout)
    }

    pub(super) fn timeout(&self, timeout: Timeout, default: Duration) -> Option<Micros> {
        let span = match timeout {
            Timeout::Default => default,
            Timeout::None => return None,
            Timeout::After(span) => span,
        };
        Some(u64::try_from(span.as_micros()).unwrap_or(u64::MAX))
    }

    pub(super) fn default_timeout(&self, request: &Request) -> Duration {
        match request {
            Request::Join { .. }
            | Request::ChangeMembers(_)
            | Request::Leave
            | Request::TransferLeader(_)
            | Request::Admin(_)
            | Request::StepDown => self.options.config.conf_change_request_timeout,
            Request::Snapshot => Duration::from_secs(600),
            _ => self.options.config.request_timeout,
        }
    }

    /// Joins the ticket's cluster. Both sides must agree: a task retries until the cluster grants membership, and
    /// this node waits until its own log confirms it.
    fn join(&mut self, token: Token, ticket: &Ticket, timeout: Timeout) {
        self.core.become_member(token, ticket, timeout);
        if self.core.cluster().is_voter(self.options.node_id) {
            return;
        }
        let mut addrs: Vec<String> = Vec::new();
        for addr in std::iter::once(&ticket.leader_addr).chain(ticket.peers.values()) {
            if !addr.is_empty() && *addr != self.addr && !addrs.contains(addr) {
                addrs.push(addr.clone());
            }
        }
        let request = Request::Join {
            id: self.options.node_id,
            addr: self.addr.clone(),
            directory: self.core.directory().to_bytes(),
            learner: false,
            versions: self.options.config.versions.clone(),
            format: self.options.config.format,
        };
        let (inbox, tls) = (self.inbox.clone(), self.tls.clone());
        let task = tokio::spawn(async move {
            if let Err(error) = client::ask_to_join(&addrs, tls.as_ref(), request).await {
                let _ = inbox.send(Input::JoinFailed { token, error });
            }
        });
        self.joins.insert(token, task.abort_handle());
    }
}
