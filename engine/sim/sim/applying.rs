//! The state machine's side of a node: it answers the core's requests one after the other. The core
//! waits for none of them (S14, two applied cursors).

use std::sync::Arc;

use raftify_core::SnapshotFile;
use raftify_core::types::log_state::SnapshotMeta;
use raftify_core::types::machine::{BatchTime, MachineAnswer, MachineRequest};
use raftify_core::types::prepare::{PrepareMode, PrepareVerdict};
use raftify_core::types::request::{Completion, Reply};
use raftify_core::{Error, ErrorCode};

use super::draws::{mix, skewed};
use super::event::Event;
use super::integrity;
use super::machine::{self, SWITCH_VERSION};
use super::profile::Sabotage;
use super::releases::HARMFUL;
use super::units::{Place, SECOND};
use super::world::World;

impl World {
    pub(super) fn run_machine(&mut self, at: Place) {
        let Some(life) = self.life(at).filter(|l| !l.machine.busy && !l.machine.queue.is_empty()) else { return };
        life.machine.busy = true;
        let restores = matches!(life.machine.queue.front(), Some(MachineRequest::Restore { .. }));
        let (low, high) = if restores { self.profile.restore } else { self.profile.machine };
        let delay = skewed(self.draws.machine(at.0), low, high);
        let slow = self.hosts.get(&at.0).map_or((0, 0), |h| h.slow_machine);
        let slow = if self.now < slow.1 { slow.0 } else { 0 };
        let call_time = self.longest_call(at).map_or(0, |(_, time)| time);
        let run_time = delay + slow + self.cost_of_next_batch(at) + call_time;
        if let Some(life) = self.life(at) {
            life.run_time = run_time;
        }
        self.after(run_time, Event::Machine(at));
    }

    fn cost_of_next_batch(&self, at: Place) -> u64 {
        let host = &self.hosts[&at.0];
        let Some(MachineRequest::Apply(batch)) = host.life.as_ref().and_then(|life| life.machine.queue.front()) else {
            return 0;
        };
        let usual = if self.turmoil { self.profile.command_cost } else { 0 };
        let commands = batch.commands().filter_map(|(_, data)| data.first_chunk().copied().map(u64::from_le_bytes));
        let cost: u64 = commands.map(|command| self.clients.costs.get(&command).copied().unwrap_or(usual)).sum();
        // A node that replays its log would otherwise still be busy long after the run.
        let limit = if usual > 0 { SECOND } else { u64::MAX };
        (cost * host.cost_factor).min(limit)
    }

    pub fn machine_done(&mut self, at: Place) {
        let transactions = self.profile.transactions;
        let odds = self.profile.snapshot_fails;
        let fails = odds > 0.0 && self.draws.machine(at.0).chance(odds);
        let id = at.0;
        let host = self.hosts.get_mut(&id).expect("a running host");
        let Some(life) = host.life.as_mut() else { return };
        let Some(request) = life.machine.queue.pop_front() else { return };
        let gives_up = std::mem::take(&mut host.machine_fails);
        // After it has given up, the machine answers nothing more.
        life.machine.busy = gives_up;
        let tells = self.profile.tells;
        let mut told = Vec::new();
        let request_id = request.id();
        let mut answer = None;
        let mode = self.profile.config.prepare;
        let spans = self.profile.fragments;
        let mut counted = Vec::new();
        let mut wakes = false;
        let mut doubtful = Vec::new();
        match request {
            MachineRequest::Apply(batch) => {
                // A machine that gives up does so in the middle of its batch.
                let some = self.draws.machine(id).range(0, batch.entries.len() as u64) as usize;
                let upto = if gives_up { some } else { batch.entries.len() };
                let version = batch.version.max(1);
                assert!(
                    host.program.contains(&version)
                        || (batch.entries.is_empty() && version < SWITCH_VERSION && self.profile.switch)
                        || (host.program.is_empty() && version == 1),
                    "VIOLATION: node {id} applies version {version}, and its program knows {:?} (S22)",
                    host.program
                );
                let format = batch.format.unwrap_or(1);
                // A release that supports format 1 alone is not told the format, so ask the core.
                let by_log = life.core.cluster().format_at(batch.entries.last().map_or(0, |entry| entry.index)).number;
                assert!(
                    format <= host.format && (batch.entries.is_empty() || format == by_log),
                    "VIOLATION: node {id} supports format {}, and applies format {by_log} as {format} (S24)",
                    host.format
                );
                let has_switched = version == SWITCH_VERSION && life.core.cluster().copy_index.is_some();
                if has_switched && batch.entries.is_empty() && life.machine.layout == 0 && !gives_up {
                    life.machine.layout = id;
                }
                let mut outcomes = Vec::new();
                for entry in &batch.entries[..upto] {
                    if spans && life.machine.stage(id, entry, batch.command(entry), format) {
                        counted.push(if batch.command(entry).is_empty() {
                            "fragments dropped"
                        } else {
                            "fragments staged"
                        });
                        continue;
                    }
                    let command = machine::decode(batch.command(entry));
                    assert!(
                        entry.index > life.machine.applied,
                        "VIOLATION: node {id} applies {} after {}",
                        entry.index,
                        life.machine.applied
                    );
                    if mode == PrepareMode::Always && format > 1 && !self.oracle.unprepared_terms.contains(&entry.term)
                    {
                        life.machine.check_prepared(id, entry.index, batch.command(entry));
                    }
                    if version == SWITCH_VERSION {
                        let layout = *self.oracle.layout.get_or_insert(life.machine.layout);
                        assert_eq!(
                            life.machine.layout, layout,
                            "VIOLATION: node {id} applies {} to other bytes (S35)",
                            entry.index
                        );
                    }
                    integrity::check_lineage(&life.core, &life.machine, entry.index);
                    let position = life.machine.apply(entry.index, command);
                    if host.release >= HARMFUL {
                        life.machine.taint = mix(life.machine.taint, host.release);
                    }
                    let lie = host.lie.as_mut().is_some_and(|lie| lie.strikes(entry.index));
                    self.oracle.applied(
                        id,
                        entry.index,
                        command,
                        life.machine.hash,
                        entry.time_us,
                        position,
                        (version, format),
                    );
                    if host.store.is_closed || (self.doubts_every_rejection && machine::raises(command)) {
                        doubtful.push(entry.index);
                        outcomes.push((entry.index, Err(format!("{position}"))));
                    } else if machine::raises(command) != (lie && host.lie.as_ref().is_some_and(|lie| lie.raises)) {
                        outcomes.push((entry.index, Err(format!("{position}"))));
                    } else if tells && entry.token != 0 {
                        told.push((entry.token, entry.index, entry.term, position));
                    } else if entry.wanted {
                        let result = if lie { !position } else { position };
                        outcomes.push((entry.index, Ok(result.to_le_bytes().to_vec())));
                    }
                }
                if !gives_up {
                    life.machine.reach(batch.last_index);
                }
                answer = Some(match tells {
                    true => MachineAnswer::AppliedAndTold { id: batch.id, outcomes },
                    false => MachineAnswer::Applied { id: batch.id, outcomes },
                });
            }
            _ if gives_up => {}
            MachineRequest::Prepare(batch) => {
                let rng = self.draws.machine(id);
                let verdicts = match transactions.then(|| life.machine.transact(&batch, rng)).flatten() {
                    Some(verdicts) => verdicts,
                    None => life.machine.prepare(&batch, mode, spans, transactions, rng),
                };
                let in_transaction = life.machine.transaction.is_open();
                if batch.draining {
                    counted.push("batches while draining");
                }
                wakes = verdicts.contains(&PrepareVerdict::Wait);
                answer = Some(MachineAnswer::Prepared { id: batch.id, verdicts, in_transaction });
            }
            MachineRequest::Snapshot { id: request, index, .. } => {
                assert!(life.machine.applied <= index, "VIOLATION: node {id} takes a snapshot of its past");
                if let Some(first) = life.machine.fragments.first_index() {
                    assert!(index < first, "VIOLATION: node {id} takes a snapshot between fragments (S34)");
                    counted.push("snapshots before staged fragments");
                }
                if fails {
                    let result = Err("injected: no snapshot today".into());
                    answer = Some(MachineAnswer::Snapshot { id: request, result });
                } else {
                    // Entries of the library itself may lie between the last command and this
                    // index.
                    life.machine.applied = index;
                    let repair = life.core.snapshot_header(request).and_then(|(_, _, cluster)| cluster.repair);
                    if let Some(repair) = repair.filter(|repair| repair.source == id) {
                        life.machine.repaired = repair.index;
                    }
                    let bytes = life.machine.snapshot();
                    answer = Some(MachineAnswer::Snapshot { id: request, result: Ok(()) });
                    let (low, high) = self.profile.snapshot_file;
                    let delay = skewed(self.draws.disk(at.0), low, high);
                    self.after(delay, Event::SnapshotFile { at, id: request, bytes });
                }
            }
            MachineRequest::Digest { id: request, index, cursor, .. } => {
                self.oracle.taints.entry((index, id)).or_default().push(life.machine.taint);
                answer =
                    Some(MachineAnswer::Digested { id: request, digest: integrity::digest(&life.machine, &cursor) });
            }
            MachineRequest::Restore { id: request, index, size, .. } => {
                let meta = life.core.snapshot_to_restore(request);
                meta.iter().for_each(|meta| integrity::check_backup(id, &life.machine, meta, host.saved_repair));
                let file = meta.and_then(|meta| host.disk.files.get(&meta));
                let unchecked = self.profile.sabotage == Some(Sabotage::RestoresUnchecked);
                let Some(file) = file.filter(|f| f.len() as u64 >= size || unchecked) else {
                    panic!("VIOLATION: node {id} is to restore snapshot {index} and has no file of it");
                };
                let file = &file[..file.len().min(size as usize)];
                assert!(life.machine.applied <= index, "VIOLATION: node {id} goes back to the snapshot {index} (S7)");
                life.machine.restore(file);
                assert!(life.machine.applied == index, "VIOLATION: node {id} restores another snapshot");
                let hash = life.machine.hash;
                answer = Some(MachineAnswer::Restored { id: request });
                self.oracle.restored(id, index, hash);
            }
        }
        if gives_up {
            let index = self.life(at).map_or(0, |l| l.machine.applied) + 1;
            let error = Error::unknown(ErrorCode::MachineFailed, "injected: the machine gives up");
            answer = Some(MachineAnswer::Failed { id: request_id, index, error });
        }
        counted.into_iter().for_each(|what| self.count(what));
        let mut tokens = Vec::new();
        for (token, index, term, position) in told {
            // A request that has ended before, at its deadline, has had its answer.
            if self.clients.is_pending(token) {
                let data = position.to_le_bytes().to_vec();
                self.completed(at, Completion { token, result: Ok(Reply::Applied { index, term, data }) });
                self.clients.told(token, at);
                self.count("results told by the machine's side");
            }
            tokens.push(token);
        }
        if let Some(size) = self.life(at).map(|life| life.machine.size()).filter(|_| mode != PrepareMode::Never) {
            self.answer(at, MachineAnswer::StateSize(size), Vec::new());
        }
        for index in doubtful {
            self.answer(at, MachineAnswer::Doubtful { index }, Vec::new());
        }
        if let Some(answer) = answer {
            self.answer(at, answer, tokens);
        }
        if wakes {
            self.answer(at, MachineAnswer::Wake, Vec::new());
        }
        self.run_machine(at);
    }

    /// Puts the answer into the node's inbox, where it waits its turn. Until then, the core does
    /// not know which callers have been given their results.
    fn answer(&mut self, at: Place, answer: MachineAnswer, told: Vec<u64>) {
        let (low, high) = self.profile.answer;
        let delay = skewed(self.draws.machine(at.0), low, high);
        let now = self.now;
        let Some(life) = self.life(at) else { return };
        let is_batch = matches!(answer, MachineAnswer::Applied { .. } | MachineAnswer::AppliedAndTold { .. });
        let time = is_batch.then_some(BatchTime { duration: life.run_time, run_time: life.run_time });
        life.inbox.push_back((answer, told, time));
        life.inbox_until = life.inbox_until.max(now + delay);
        let when = life.inbox_until;
        self.schedule(when, Event::Answered(at));
    }

    pub fn answered(&mut self, at: Place) {
        let Some(life) = self.life(at) else { return };
        let Some((answer, told, time)) = life.inbox.pop_front() else { return };
        time.into_iter().for_each(|time| life.core.note_batch_time(time));
        life.core.machine_answer(answer);
        life.told.extend(told);
        self.wake(at);
    }

    pub fn snapshot_file_done(&mut self, at: Place, id: u64, bytes: Vec<u8>) {
        if self.life(at).is_some_and(|life| life.core.must_delay_snapshot(id)) {
            return self.after(self.profile.tick, Event::SnapshotFile { at, id, bytes });
        }
        let odds = self.profile.snapshot_fails;
        let fails = odds > 0.0 && self.draws.machine(at.0).chance(odds);
        let host = self.hosts.get_mut(&at.0).expect("a running host");
        let Some(life) = host.life.as_mut() else { return };
        let Some((index, term, cluster)) = life.core.snapshot_header(id) else { return };
        if fails || !host.disk.fits(self.now, bytes.len() as u64) {
            life.core.snapshot_failed(id, "injected: the file cannot be written".into());
        } else {
            let table = life.core.snapshot_sessions(id).expect("it is being made");
            let sessions = table.len() as u64;
            let bytes = [bytes, table].concat();
            let (size, crc) = (bytes.len() as u64, crc32c::crc32c(&bytes));
            let meta = SnapshotMeta { index, term, cluster, size, sessions, crc, has_file: true, result_digest: None };
            if life.core.backup_destination(id).is_none() {
                host.disk.files.insert(meta, Arc::new(bytes));
            }
            life.core.snapshot_made(id, SnapshotFile { size, sessions, crc });
        }
        self.wake(at);
    }
}
