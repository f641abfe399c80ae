//! The client's main task, which receives requests from callers and delivers their completions.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::backup::{Transfer, run_transfer};
use super::deadlines::timeout_of;
use super::fast_path::{FastPath, Routes};
use super::group_start::GroupStart;
use super::repeat::Repeater;
use super::request::{RequestContext, StatusSource, Unfinished, command_in_session, see_through};
use super::search::note_pause;
use super::shortcut::Guide;
use crate::error::{Error, ErrorCode, Result};
use crate::node::LogRecord;
use crate::request::{Completion, Group, NO_GROUP, Query, Reply, Request, Timeout, Token, group_id};
use crate::transport::rpc::connection_event::{Answered, ConnectionEvent};

/// The maximum number of inputs to handle before checking for replies again.
const INPUTS: usize = 1024;

/// Receives the completions of a client. Called on the runtime's thread; must not block.
pub trait ClientSink: Send + Sync + 'static {
    /// Receives all requests that have completed since the previous call.
    fn completions(&self, batch: Vec<Completion>);
    /// Receives a log record that is not tied to a single request.
    fn log(&self, record: LogRecord);
    /// The last call, after the last completion.
    fn closed(&self);
}

/// How the commands of one call are sent. A client with the option `session` uses it for every kind.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum ProposalKind {
    Separate,
    /// The leader admits them together.
    Group,
    /// Each is applied at most once, even if it is retried.
    InSession,
}

pub(super) enum Input {
    Ask {
        token: Token,
        request: Request,
        timeout: Timeout,
    },
    Proposals {
        proposals: Vec<(Token, Bytes)>,
        kind: ProposalKind,
        timeout: Timeout,
    },
    Queries {
        queries: Vec<(Token, Query)>,
        timeout: Timeout,
    },
    MemberStatus(Token, Timeout),
    /// Cancels a request whose caller has stopped waiting.
    Withdraw(Token),
    Transfer(Token, Transfer, Timeout),
    Repeat(Repeater),
}

/// The number of requests that were accepted and have not completed, and the bytes of their
/// commands.
#[derive(Default)]
pub(super) struct Pending {
    pub(super) count: AtomicUsize,
    pub(super) bytes: AtomicUsize,
}

impl Pending {
    pub(super) fn release(&self, requests: usize, bytes: usize) {
        self.count.fetch_sub(requests, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// The state of the task that runs a client.
pub(super) struct MainTask {
    context: RequestContext,
    pending: Arc<Pending>,
    sink: Arc<dyn ClientSink>,
    fast_path: FastPath,
    guide: Guide,
    group_seed: u64,
    group_count: u64,
    /// The requests that have a task of their own.
    tasks: JoinSet<Token>,
    /// Cancels the newest task for each token. If the application uses one token for several concurrent requests,
    /// only the newest can be withdrawn.
    under_way: HashMap<Token, oneshot::Sender<()>>,
    /// Tells the tasks that the client is being closed.
    close: watch::Sender<bool>,
    /// Collects completions from the tasks, to be delivered in batches.
    done: mpsc::UnboundedSender<Completion>,
    finished: Option<mpsc::UnboundedReceiver<Completion>>,
}

impl MainTask {
    pub(super) fn new(context: RequestContext, pending: Arc<Pending>, sink: Arc<dyn ClientSink>) -> Self {
        let (done, finished) = mpsc::unbounded_channel();
        MainTask {
            context,
            pending,
            sink,
            fast_path: FastPath::default(),
            guide: Guide::default(),
            group_seed: RandomState::new().hash_one(()),
            group_count: 0,
            tasks: JoinSet::new(),
            under_way: HashMap::new(),
            close: watch::Sender::new(false),
            done,
            finished: Some(finished),
        }
    }

    pub(super) async fn run(
        mut self,
        mut inbox: mpsc::UnboundedReceiver<Input>,
        mut heard: mpsc::UnboundedReceiver<ConnectionEvent>,
        hang_up: Arc<Notify>,
    ) {
        let (told, finished) = (Arc::clone(&self.sink), self.finished.take());
        let teller = tokio::spawn(async move {
            let Some(mut finished) = finished else { return };
            let mut batch = Vec::new();
            while finished.recv_many(&mut batch, 4096).await > 0 {
                told.completions(std::mem::take(&mut batch));
            }
        });
        let acknowledger =
            tokio::spawn(Arc::clone(&self.context.session).acknowledge_results(Arc::clone(&self.context.cluster)));
        let mut inputs = Vec::new();
        loop {
            tokio::select! {
                biased;
                () = hang_up.notified() => break,
                Some(ended) = self.tasks.join_next() => {
                    if let Ok(token) = ended {
                        self.under_way.remove(&token);
                    }
                }
                Some(heard) = heard.recv() => self.heard(heard),
                () = self.fast_path.poll_due() => {
                    let overdue = self.fast_path.overdue(self.context.cluster.timing());
                    self.begin_tasks(overdue);
                }
                count = inbox.recv_many(&mut inputs, INPUTS) => match count {
                    0 => break,
                    _ => self.take(&mut inputs),
                },
            }
        }
        acknowledger.abort();
        // Stop accepting requests. Any that were accepted but not yet handled also complete with `Closed`.
        inbox.close();
        while let Ok(heard) = heard.try_recv() {
            self.heard(heard);
        }
        let rest = self.fast_path.all();
        self.begin_tasks(rest);
        self.close.send_replace(true);
        // `recv` and not `try_recv`: a sender that was accepted before the close may not have stored
        // its message yet. `try_recv` would report an empty queue then, and that request would never
        // complete.
        while let Some(input) = inbox.recv().await {
            match input {
                Input::Ask { token, request, .. } => self.refuse(token, &request),
                Input::Proposals { proposals, .. } => {
                    for (token, data) in proposals {
                        self.refuse(token, &Request::Propose(data));
                    }
                }
                Input::Queries { queries, .. } => {
                    for (token, query) in queries {
                        self.refuse(token, &Request::Query(query));
                    }
                }
                Input::MemberStatus(token, _) => self.refuse(token, &Request::Status),
                Input::Transfer(token, ..) => self.refuse(token, &Request::Snapshot),
                Input::Withdraw(_) | Input::Repeat(_) => {}
            }
        }
        while self.tasks.join_next().await.is_some() {}
        let MainTask { context, sink, done, guide, .. } = self;
        drop(guide);
        context.session.close(&context.cluster).await;
        drop(done);
        let _ = teller.await;
        sink.closed();
    }

    fn complete(&self, token: Token, request: &Request, result: Result<Reply>) {
        self.pending.release(1, request.command_bytes());
        let _ = self.done.send(Completion { token, result });
    }

    fn refuse(&self, token: Token, request: &Request) {
        let closed = Error::not_done(ErrorCode::Closed, "the client was closed before this was sent");
        self.complete(token, request, Err(closed));
    }

    /// Handles the callers' inputs in order.
    fn take(&mut self, inputs: &mut Vec<Input>) {
        let (accepted, routes) = (Instant::now(), Routes::default());
        let ask = |client: &mut Self, token, request: Request, timeout, group_start| {
            let request = match request {
                Request::Propose(data) if client.context.always_in_session => command_in_session(NO_GROUP, data),
                request => request,
            };
            let timeout = timeout_of(&request, timeout, client.context.default_timeout);
            let status_source = StatusSource::Configured;
            let new =
                Unfinished { token, request, timeout, accepted, group_start, place: None, status_source, first: None };
            let new = match client.under_way.contains_key(&token) {
                true => Some(new),
                false => client.fast_path.send(&client.context, &routes, new),
            };
            new.into_iter().for_each(|new| client.begin_task(new));
        };
        for input in inputs.drain(..) {
            match input {
                Input::Ask { token, request, timeout } => ask(self, token, request, timeout, GroupStart::default()),
                Input::Proposals { proposals, kind, timeout } => {
                    let is_group = kind == ProposalKind::Group && proposals.len() > 1;
                    let group = if is_group { self.next_group() } else { NO_GROUP };
                    let in_session = kind == ProposalKind::InSession || self.context.always_in_session;
                    let request = if in_session { command_in_session } else { Request::command };
                    let group_start = GroupStart::new(group);
                    for (token, data) in proposals {
                        ask(self, token, request(group, data), timeout, group_start.clone());
                    }
                }
                Input::Queries { queries, timeout } => {
                    for (token, query) in queries {
                        ask(self, token, Request::Query(query), timeout, GroupStart::default());
                    }
                }
                Input::MemberStatus(token, timeout) => self.begin_task(Unfinished {
                    token,
                    request: Request::Status,
                    timeout: timeout_of(&Request::Status, timeout, self.context.default_timeout),
                    accepted,
                    group_start: GroupStart::default(),
                    place: None,
                    status_source: StatusSource::AnyMember,
                    first: None,
                }),
                Input::Withdraw(token) => self.withdraw(token),
                Input::Transfer(token, transfer, timeout) => self.begin_transfer(token, transfer, timeout),
                Input::Repeat(repeater) => {
                    tokio::spawn(repeater.run(Arc::clone(&self.context.cluster), self.close.subscribe()));
                }
            }
        }
    }

    fn next_group(&mut self) -> Group {
        self.group_count = self.group_count.wrapping_add(1);
        group_id(self.group_seed, self.group_count)
    }

    fn withdraw(&mut self, token: Token) {
        // The request's task ends later, but the next input may be the caller's next command.
        self.context.session.withdraw(token);
        if !self.under_way.contains_key(&token) {
            let one = self.fast_path.withdraw(token);
            one.into_iter().for_each(|one| self.begin_task(one));
        }
        if let Some(withdraw) = self.under_way.remove(&token) {
            let _ = withdraw.send(());
        }
    }

    fn heard(&mut self, heard: ConnectionEvent) {
        match heard {
            ConnectionEvent::Answers(answers) => self.answered(answers),
            ConnectionEvent::Members { from, members } => {
                let paused = members.paused;
                self.context.cluster.note_report(&from, &members);
                self.guide.told(&self.context.cluster, from.clone(), members);
                note_pause(&self.context.cluster, &from, paused);
                if paused {
                    // Only a task can retry a request on another node.
                    let in_flight = self.fast_path.all();
                    self.begin_tasks(in_flight);
                }
            }
            ConnectionEvent::OtherCluster(message) => {
                let level = slog::Level::Warning;
                self.sink.log(LogRecord { level, target: "transport", message, node_id: 0, term: 0 });
            }
        }
    }

    /// Handles replies to fast-path requests.
    fn answered(&mut self, answers: Vec<Answered>) {
        let mut completions = Vec::new();
        let (bytes, unfinished) = self.fast_path.answered(&self.context.cluster, answers, &mut completions);
        self.pending.release(completions.len(), bytes);
        if !completions.is_empty() {
            self.sink.completions(completions);
        }
        self.begin_tasks(unfinished);
    }

    fn begin_transfer(&mut self, token: Token, transfer: Transfer, timeout: Timeout) {
        let (withdraw, withdrawn) = oneshot::channel();
        self.under_way.insert(token, withdraw);
        let (cluster, pending) = (Arc::clone(&self.context.cluster), Arc::clone(&self.pending));
        let (done, closing) = (self.done.clone(), self.close.subscribe());
        self.tasks.spawn(async move {
            let result = run_transfer(&cluster, transfer, timeout, closing, withdrawn).await;
            pending.release(1, 0);
            let _ = done.send(Completion { token, result });
            token
        });
    }

    fn begin_tasks(&mut self, unfinished: Vec<Unfinished>) {
        unfinished.into_iter().for_each(|one| self.begin_task(one));
    }

    /// Spawns a task that drives the request to completion.
    fn begin_task(&mut self, mut unfinished: Unfinished) {
        // The next command may take the fast path before this task has run.
        if matches!(unfinished.request, Request::ProposeInSession(..)) {
            unfinished.place.get_or_insert_with(|| self.context.send_order.add_unsent());
        }

        let token = unfinished.token;
        let (withdraw, withdrawn) = oneshot::channel();
        self.under_way.insert(token, withdraw);
        let (context, pending, done) = (self.context.clone(), Arc::clone(&self.pending), self.done.clone());
        let mut closing = self.close.subscribe();
        self.tasks.spawn(async move {
            let bytes = unfinished.request.command_bytes();
            let result = see_through(&context, unfinished, &mut closing, withdrawn).await;
            pending.release(1, bytes);
            let _ = done.send(Completion { token, result });
            token
        });
    }
}
