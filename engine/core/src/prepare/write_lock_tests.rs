//! Tests of admission while writers wait for the lock of a transaction (S39, admission).

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::clock::Micros;
use crate::test_cores::lone_leader;
use crate::types::budget::{Account, Budget};
use crate::types::error::Error;
use crate::types::machine::{MachineAnswer, MachineRequest};
use crate::types::prepare::{PrepareBatch, PrepareMode, PrepareVerdict};
use crate::types::request::{Request, Token};
use crate::{Core, PREPARE_FORMAT};

const MILLI: Micros = 1000;
const SECOND: Micros = 1000 * MILLI;

/// Runs one transaction after another.
struct Client {
    account: Account,
    /// How long each of its commits takes to apply.
    commit_time: Micros,
    lock_timeout: Micros,
}

enum Call {
    Begin { sent_at: Micros },
    Commit,
}

/// A lone leader whose state machine has a write lock like that of SQL, and its clients.
struct Database {
    core: Core,
    clients: Vec<Client>,
    /// The pending calls, each with the number of its client.
    calls: BTreeMap<Token, (usize, Call)>,
    next_token: Token,
    /// The state machine's unfinished requests, each with the time when it ends.
    requests: VecDeque<(MachineRequest, Micros)>,
    /// The client that holds the lock, or has held it last.
    holder: usize,
    is_locked: bool,
    /// When each transaction that got the lock had asked for it, in the order of the grants.
    grants: Vec<Micros>,
    errors: Vec<Error>,
}

impl Database {
    /// Each client has a commit time and a lock timeout.
    fn new(clients: &[(Micros, Micros)]) -> Self {
        let mut core = lone_leader();
        let config = &mut core.local.config;
        (config.format, config.activate_format, config.prepare) = (PREPARE_FORMAT, true, PrepareMode::Always);

        let budget = Budget::for_replies(u64::MAX);
        let client = |&(commit_time, lock_timeout)| Client { account: budget.account(), commit_time, lock_timeout };
        let mut database = Database {
            core,
            clients: clients.iter().map(client).collect(),
            calls: BTreeMap::new(),
            next_token: 1,
            requests: VecDeque::new(),
            holder: 0,
            is_locked: false,
            grants: Vec::new(),
            errors: Vec::new(),
        };
        database.core.submit(0, Request::OpenSession, None);
        database.run_for(SECOND);

        (0..clients.len()).for_each(|client| database.begin(client));
        database
    }

    fn begin(&mut self, client: usize) {
        let call = Call::Begin { sent_at: self.core.local.now };
        self.send(client, call, "begin", Some(self.clients[client].lock_timeout));
    }

    fn send(&mut self, client: usize, call: Call, command: &'static str, timeout: Option<Micros>) {
        self.calls.insert(self.next_token, (client, call));
        self.core.submit_for(&self.clients[client].account, self.next_token, Request::Propose(command.into()), timeout);
        self.next_token += 1;
    }

    fn run_for(&mut self, duration: Micros) {
        let start = self.core.local.now;
        for now in (start..start + duration).step_by(2 * MILLI as usize) {
            self.core.begin_turn(now, 1);
            while self.requests.front().is_some_and(|(_, end)| *end <= now) {
                match self.requests.pop_front().unwrap().0 {
                    MachineRequest::Prepare(batch) => self.judge(&batch),
                    MachineRequest::Apply(batch) => {
                        self.core.machine_answer(MachineAnswer::Applied { id: batch.id, outcomes: Vec::new() });
                    }
                    _ => {}
                }
            }
            self.core.expire();

            let actions = self.core.poll();
            actions.writes.iter().for_each(|write| self.core.written(write.number));
            for request in actions.machine {
                let is_commit = matches!(&request, MachineRequest::Apply(batch) if !batch.entries.is_empty());
                let time = if is_commit { self.clients[self.holder].commit_time } else { 0 };
                let begin = self.requests.back().map_or(now, |(_, end)| *end);
                self.requests.push_back((request, begin + time));
            }
            actions.completions.into_iter().for_each(|it| self.continue_client(it.token, it.result.err()));
        }
    }

    /// Grants the free lock to the first writer of a batch, unless older ones are waiting outside it.
    fn judge(&mut self, batch: &PrepareBatch) {
        let mut may_grant = !self.is_locked && batch.waiting == 0;
        let mut verdicts = Vec::new();
        for proposal in &batch.proposals {
            if proposal.data == "commit" {
                self.is_locked = false;
                verdicts.push(PrepareVerdict::Log);
            } else if std::mem::take(&mut may_grant) {
                self.is_locked = true;
                verdicts.push(PrepareVerdict::Reply(Bytes::new()));
            } else {
                verdicts.push(PrepareVerdict::Wait);
            }
        }

        self.core.machine_answer(MachineAnswer::Prepared { id: batch.id, verdicts, in_transaction: self.is_locked });
        if !self.is_locked {
            self.core.machine_answer(MachineAnswer::Wake);
        }
    }

    fn continue_client(&mut self, token: Token, error: Option<Error>) {
        match (self.calls.remove(&token), error) {
            (Some((client, Call::Begin { sent_at })), None) => {
                self.holder = client;
                self.grants.push(sent_at);
                self.send(client, Call::Commit, "commit", None);
            }
            (Some((client, _)), error) => {
                self.errors.extend(error);
                self.begin(client);
            }
            (None, _) => {}
        }
    }
}

#[test]
fn s39_light_transactions_do_not_overtake_a_client_with_costly_ones() {
    let (light, heavy) = ((MILLI, 5 * SECOND), (200 * MILLI, 5 * SECOND));
    let mut database = Database::new(&[light, light, light, heavy]);
    database.run_for(10 * SECOND);

    let Database { grants, errors, .. } = database;
    assert!(errors.is_empty() && grants.len() > 100, "{} grants: {errors:?}", grants.len());
    let overtaken = grants.windows(2).find(|pair| pair[1] < pair[0]);
    assert_eq!(overtaken, None);
}

#[test]
fn s39_a_timeout_behind_transactions_with_costly_commits_is_no_overload() {
    let (patient, impatient) = ((600 * MILLI, 5 * SECOND), (MILLI, SECOND));
    let mut database = Database::new(&[patient, patient, patient, impatient]);
    database.run_for(10 * SECOND);

    let status = database.core.status();
    assert_eq!((status.overloaded, status.sustained_overload), (false, false));
    assert!(database.errors.len() > 5, "{:?}", database.errors);
    assert_eq!(database.errors.iter().find(|error| error.is_overload_timeout()), None);
}
