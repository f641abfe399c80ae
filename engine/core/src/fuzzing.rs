//! Fuzz targets that check how the core handles malformed input (called by `raftify_engine::fuzzing`).
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;

use arbitrary::{Result, Unstructured};
use prost::Message as _;
use prost_raft::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeV2, EntryType, Message};

use super::test_cores::{chosen, command, follow, leader, sent};
use super::{Actions, Context, Core, EntryKind, IncomingMessage, Origin};
use crate::apply::sessions::Sessions;
use crate::membership::change::{Change, Step};
use crate::types::cluster::{Member, NodeId, Uid};
use crate::types::counting_allocator::{PER_BYTE, ROOM, bounded};
use crate::types::entry::{Entry, EntryContext};
use crate::types::entry_context::{in_session, note_session};
use crate::types::machine::{MachineAnswer, MachineRequest};
use crate::types::machine_version::MachineVersion;
use crate::types::request::{InSession, MemberChange, Request};
use crate::types::roll_call::{History, Present, TermStart};
use crate::types::wire::{
    DigestAnswer, DigestMark, DigestReport, Forward, ForwardAnswer, ForwardedProposal, Hello, MembershipContext,
    PROTOCOL_VERSION, RELEASE, Welcome,
};

/// Decodes an entry's context, which the library stores next to a command. It must either round-trip exactly
/// or be rejected.
pub fn entry_contexts(bytes: &[u8]) {
    let entry = Entry { context: EntryContext::from(bytes), ..Entry::default() };
    let _ = crate::types::entry_context::is_too_new(&entry);
    let Some(context) = Context::of(&entry) else { return };
    let mut again = context.encode();
    if let Some(place) = in_session(&entry) {
        note_session(&mut again, place);
    }
    assert!(bytes.starts_with(&again));
}

/// Decodes a snapshot's client session table, and then uses it.
pub fn session_tables(bytes: &[u8]) {
    const AT: u64 = 1000;
    let read = |bytes: &[u8]| Sessions::decode(bytes, 4096, AT);
    // The table indexes each finished command by its sequence number and by the log index of its result.
    let Ok(mut sessions) = bounded(4 * PER_BYTE * bytes.len() + ROOM, || read(bytes)) else { return };
    if !sessions.is_empty() {
        assert_eq!(read(&sessions.encode()).unwrap(), sessions);
    }
    for (index, place) in (AT - 2..).zip(bytes.as_chunks::<3>().0) {
        let [session, sequence, first_open] = place.map(u64::from);
        let _ = sessions.decide(index, 1, InSession { session, sequence, first_open, attempt: Default::default() });
        sessions.record_result(index, (session, sequence), Some(&Ok(place.to_vec())));
    }
    sessions.open(2000, 7);
    sessions.close(2001, 7);
}

/// Runs a node whose peers send arbitrary messages in any order. Raft panics on impossible messages, so it
/// must never see one.
pub fn nodes(bytes: &[u8]) {
    let input = &mut Unstructured::new(bytes);
    let core = match input.int_in_range(0..=2u8) {
        Ok(0) => {
            let mut core = chosen();
            sent(&mut core);
            follow(&mut core, 9);
            core
        }
        Ok(at) => leader(3, at == 1),
        Err(_) => return,
    };
    let mut shell = Shell { core, now: 1, log: BTreeMap::new(), machine: VecDeque::new() };
    while !input.is_empty() {
        if shell.step(input).is_err() || shell.poll() {
            return;
        }
    }
}

/// A minimal driver: just enough of a node's environment for the core to make progress.
struct Shell {
    core: Core,
    now: u64,
    log: BTreeMap<u64, Entry>,
    machine: VecDeque<MachineRequest>,
}

impl Shell {
    /// Carries out what the core asks for. Returns whether the node has stopped.
    fn poll(&mut self) -> bool {
        let Actions { writes, machine, fetches, snapshot_sends, stop, .. } = self.core.poll();
        for write in &writes {
            tell(write);
            for entry in write.entries.iter().flat_map(|entries| entries.iter()) {
                self.log.retain(|index, _| *index < entry.index);
                self.log.insert(entry.index, entry.clone());
            }
        }
        if let Some(write) = writes.last() {
            self.core.written(write.number);
        }
        self.machine.extend(machine);
        for fetch in fetches {
            let entry = |index| self.log.get(&index).cloned().unwrap_or_else(|| command(index));
            let entries = (fetch.low..fetch.high).take(64).map(entry).collect();
            self.core.fetched(fetch.id, entries);
        }
        snapshot_sends.iter().for_each(|send| self.core.snapshot_sent(send.to, false));
        stop.is_some()
    }

    fn step(&mut self, input: &mut Unstructured<'_>) -> Result<()> {
        let from = *input.choose(&[2, 3, 4])?;
        let core = &mut self.core;
        match input.int_in_range(0..=14u8)? {
            0..=6 => {
                let message = message(input, core, from)?;
                tell(&message);
                core.receive(from, IncomingMessage::from(message));
            }
            7 => {
                let hello = hello(input, from)?;
                let members = vec![Member { id: input.arbitrary()?, ..Member::default() }; input.int_in_range(0..=2)?];
                let _ = core.receive_hello(&hello);
                let verdict = input.int_in_range(0..=7)?;
                let _ =
                    core.receive_welcome(from, &Welcome { verdict, hello: Some(hello), members, ..Welcome::default() });
            }
            8 => core.receive_forward(from, forward(input, core)?),
            9 => {
                let answer = ForwardAnswer {
                    start: near(input, 7)?,
                    number: input.int_in_range(0..=4)?,
                    taken: input.arbitrary()?,
                    first_index: near(input, core.positions().last)?,
                    term: near(input, core.term())?,
                    code: input.int_in_range(-30..=1)?,
                    already_at: near(input, core.applied())?,
                    ..ForwardAnswer::default()
                };
                core.receive_forward_answer(from, answer);
            }
            10 => {
                let (term, index) = (near(input, core.term())?, near(input, core.applied())?);
                let marks = vec![DigestMark { index, sum: input.arbitrary()? }; input.int_in_range(0..=3)?];
                let details_from = near(input, index)?;
                let report = DigestReport {
                    term,
                    sums: marks.clone(),
                    details_for: index,
                    details_from,
                    details: marks.clone(),
                    outcomes_after: details_from,
                    outcomes_upto: index,
                    outcomes: marks,
                    state: input.int_in_range(0..=3)?,
                };
                core.receive_digest_report(from, &report);
                let state = input.int_in_range(0..=3)?;
                let (listed_upto, gap_after) = (Some(index), Some(details_from));
                let answer = DigestAnswer {
                    term,
                    upto: index,
                    details_for: details_from,
                    diverged_at: 0,
                    state,
                    listed_upto,
                    gap_after,
                };
                core.receive_digest_answer(from, &answer);
            }
            11 => {
                self.now = self.now.saturating_add(input.int_in_range(1..=3_000_000)?);
                core.begin_turn(self.now, self.now);
                core.expire();
                core.tick();
            }
            12 => core.submit(input.int_in_range(1..=9)?, request(input)?, Some(1_000_000)),
            13 => core.unreachable(from),
            _ => self.answer(input)?,
        }
        Ok(())
    }

    /// Delivers the state machine's next response, which is correct unless the fuzz input alters it.
    fn answer(&mut self, input: &mut Unstructured<'_>) -> Result<()> {
        let Some(request) = self.machine.pop_front() else { return Ok(()) };
        let mut outcomes = Vec::new();
        for _ in 0..input.int_in_range(0..=3u8)? {
            let outcome = if input.arbitrary()? { Ok(vec![1]) } else { Err("raised".to_owned()) };
            outcomes.push((near(input, self.core.applied())?, outcome));
        }
        self.core.machine_answer(match request {
            MachineRequest::Apply(batch) if input.arbitrary()? => MachineAnswer::Applied { id: batch.id, outcomes },
            MachineRequest::Apply(batch) => MachineAnswer::AppliedAndTold { id: batch.id, outcomes },
            MachineRequest::Snapshot { id, .. } => MachineAnswer::Snapshot { id, result: Err("no".into()) },
            MachineRequest::Restore { id, .. } => MachineAnswer::Restored { id },
            MachineRequest::Prepare(batch) => {
                MachineAnswer::Prepared { id: batch.id, verdicts: Vec::new(), in_transaction: false }
            }
            MachineRequest::Digest { id, .. } => MachineAnswer::Digested { id, digest: Default::default() },
        });
        Ok(())
    }
}

/// Prints what a node receives and writes, if `RAFTIFY_FUZZ_TELL` is in the environment. This helps
/// to understand a finding.
fn tell(what: &impl Debug) {
    if std::env::var_os("RAFTIFY_FUZZ_TELL").is_some() {
        eprintln!("{what:?}");
    }
}

/// Returns a number close to this one, or occasionally an arbitrary number.
fn near(input: &mut Unstructured<'_>, number: u64) -> Result<u64> {
    match input.int_in_range(0..=31u8)? {
        31 => input.arbitrary(),
        far @ 0..=8 => Ok(number.saturating_add(far.into()).saturating_sub(4)),
        _ => Ok(number),
    }
}

fn message(input: &mut Unstructured<'_>, core: &Core, from: NodeId) -> Result<Message> {
    let at = core.positions();
    let mut message = Message {
        msg_type: input.int_in_range(0..=19)?,
        to: 1,
        from,
        term: near(input, at.term)?,
        log_term: near(input, at.term)?,
        index: near(input, at.last)?,
        commit: near(input, at.commit)?,
        reject: input.arbitrary()?,
        reject_hint: near(input, at.last)?,
        ..Message::default()
    };
    if input.ratio(1, 8u8)? {
        message.context = input.arbitrary::<&[u8]>()?.to_vec();
        message.commit_term = near(input, at.term)?;
        message.priority = input.arbitrary()?;
    }
    for offset in 1..=input.int_in_range(0..=3u64)? {
        let index = near(input, message.index.saturating_add(offset))?;
        let term = near(input, message.term)?;
        let entry = entry(input, term, index)?;
        message.entries.push((&entry).into());
    }
    Ok(message)
}

fn entry(input: &mut Unstructured<'_>, term: u64, index: u64) -> Result<Entry> {
    let raw = input.arbitrary::<&[u8]>()?;
    let mut entry = Entry { term, index, data: raw.to_vec().into(), ..Entry::default() };
    if input.ratio(1, 3u8)? {
        entry.entry_type = EntryType::EntryConfChangeV2 as i32;
        entry.data = conf_change(input, raw)?.encode_to_vec().into();
        return Ok(entry);
    }
    let kind = EntryKind::from_number(input.int_in_range(0..=9)?).unwrap();
    let origin =
        Origin { node: input.int_in_range(0..=4)?, start: near(input, 7)?, sequence: input.int_in_range(0..=9)? };
    entry.context = Context { kind, time_us: near(input, 9)?, origin }.encode();
    if kind == EntryKind::CommandInSession {
        let place = InSession {
            session: near(input, 7)?,
            sequence: near(input, 4)?,
            first_open: near(input, 4)?,
            attempt: Default::default(),
        };
        note_session(&mut entry.context, place);
    }
    Ok(entry)
}

fn conf_change(input: &mut Unstructured<'_>, raw: &[u8]) -> Result<ConfChangeV2> {
    let mut change = ConfChangeV2 { transition: input.int_in_range(0..=3)?, ..ConfChangeV2::default() };
    for _ in 0..input.int_in_range(0..=3u8)? {
        let (change_type, node_id) = (input.int_in_range(0..=3)?, input.int_in_range(0..=6)?);
        change.changes.push(ConfChangeSingle { change_type, node_id });
    }
    let members =
        change.changes.iter().map(|change| Member { id: change.node_id, addr: "h:9".into(), ..Member::default() });
    change.context =
        if raw.is_empty() { MembershipContext { members: members.collect() }.encode_to_vec() } else { raw.to_vec() };
    Ok(change)
}

fn hello(input: &mut Unstructured<'_>, from: NodeId) -> Result<Hello> {
    let uid = |input: &mut Unstructured<'_>, uid: u64| Ok(Uid(near(input, uid)?.into()).to_bytes());
    Ok(Hello {
        version: if input.ratio(15, 16u8)? { PROTOCOL_VERSION } else { input.arbitrary()? },
        node_id: near(input, from)?,
        to: near(input, 1)?,
        addr: if input.arbitrary()? { format!("h:{from}") } else { String::new() },
        directory: uid(input, from)?,
        digest: near(input, 1)?,
        incarnation: if input.ratio(1, 4u8)? { input.arbitrary::<&[u8]>()?.to_vec() } else { uid(input, 9)? },
        fresh: input.arbitrary()?,
        recorded: uid(input, 1)?,
        start: near(input, 20)?,
        kind: input.int_in_range(0..=3)?,
        removed: input.ratio(1, 8u8)?,
        found: if input.ratio(1, 8u8)? { uid(input, 8)? } else { Vec::new() },
        cluster_id: if input.ratio(1, 8u8)? { input.arbitrary()? } else { String::new() },
        history: if input.arbitrary()? { Some(Box::new(history(input)?)) } else { None },
        versions: (0..input.int_in_range(0..=3u8)?).map(|_| version(input)).collect::<Result<_>>()?,
        format: input.int_in_range(0..=3)?,
        requested_format: input.int_in_range(0..=4)?,
        store_kind: if input.ratio(1, 8u8)? { input.arbitrary()? } else { String::new() },
        switch_checked_index: None,
        switch_revision: 0,
        digest_version: input.int_in_range(0..=2)?,
        repairs: input.arbitrary()?,
        awaits_admission: true,
        sends_reports: true,
        release: if input.ratio(15, 16u8)? { RELEASE.into() } else { input.arbitrary()? },
        language: if input.ratio(1, 8u8)? { input.arbitrary()? } else { String::new() },
        enforce_state_quota: false,
        state_quota_is_derived: false,
        state_quota: 0,
        code: String::new(),
        left_behind: Default::default(),
    })
}

fn version(input: &mut Unstructured<'_>) -> Result<MachineVersion> {
    Ok(MachineVersion { number: input.int_in_range(0..=3)?, hash: near(input, 0)?, since: near(input, 9)? })
}

fn history(input: &mut Unstructured<'_>) -> Result<History> {
    let mut calls = Vec::new();
    for _ in 0..input.int_in_range(0..=4u8)? {
        calls.push(Present {
            id: input.int_in_range(0..=4)?,
            start: near(input, 20)?,
            acknowledged: near(input, 9)?,
            term: near(input, 2)?,
            index: near(input, 9)?,
            accepted: input.ratio(1, 4u8)?,
        });
    }
    let starts = (0..input.int_in_range(0..=3u8)?).map(|_| near(input, 20)).collect::<Result<_>>()?;
    let called = if input.arbitrary()? { calls.clone() } else { Vec::new() };
    Ok(History {
        starts,
        term: near(input, 2)?,
        index: near(input, 9)?,
        last_term: near(input, 2)?,
        last: near(input, 9)?,
        aged: input.arbitrary()?,
        called,
        ahead: calls,
        accepted: input.arbitrary()?,
        terms: vec![TermStart { term: near(input, 2)?, index: near(input, 5)? }],
    })
}

fn forward(input: &mut Unstructured<'_>, core: &Core) -> Result<Forward> {
    let mut proposals = Vec::new();
    for sequence in 0..input.int_in_range(0..=3)? {
        let raw = input.arbitrary::<&[u8]>()?.to_vec();
        let step = Step {
            kind: input.int_in_range(0..=7)?,
            id: input.int_in_range(0..=6)?,
            addr: "h:9".into(),
            directory: raw.clone(),
        };
        let kind = input.int_in_range(0..=9)?;
        let data = if kind == EntryKind::ChangeMembers.to_number() {
            Change { steps: vec![step] }.encode_to_vec()
        } else {
            raw
        };
        proposals.push(ForwardedProposal { sequence, data: data.into(), kind, ..Default::default() });
    }
    Ok(Forward {
        term: near(input, core.term())?,
        start: near(input, 5)?,
        number: input.int_in_range(0..=9)?,
        proposals,
        to_start: near(input, 7)?,
    })
}

fn request(input: &mut Unstructured<'_>) -> Result<Request> {
    let id = input.int_in_range(0..=6)?;
    Ok(match input.int_in_range(0..=9u8)? {
        0 => Request::Read,
        1 => Request::Message(input.arbitrary::<&[u8]>()?.to_vec()),
        2 => Request::ChangeMembers(vec![MemberChange::Remove { id }]),
        3 => Request::ChangeMembers(vec![MemberChange::Add { id, addr: "h:9".into(), learner: input.arbitrary()? }]),
        4 => Request::TransferLeader(Some(id)),
        5 => Request::StepDown,
        6 => Request::ReserveId { addr: "h:9".into() },
        7 => Request::OpenSession,
        _ => Request::Propose(vec![1; id as usize].into()),
    })
}
