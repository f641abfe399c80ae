#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;

use proptest::prelude::*;

use super::ledger::{ASSURED_BYTES, Ledger, SMALL_WORK_BYTES, Step};
use super::{Account, Kept, Meter, Owner, Pool, Reclaim};

const MIB: u64 = 1 << 20;
const LIMIT: u64 = 64 * MIB;
const LARGE_LIMIT: u64 = 56 * MIB;
const CONNECTIONS: usize = 10;

/// What a connection really has, which the ledger must agree with. The first is the writer.
#[derive(Clone, Debug, Default)]
struct Connection {
    id: u64,
    caches: u64,
    work: u64,
    result: u64,
    kept: Kept,
    is_running: bool,
    is_large: bool,
    must_stop: bool,
    waits_for: Option<u64>,
}

impl Connection {
    fn size(&self) -> u64 {
        self.caches + self.work + self.result
    }
}

#[derive(Clone, Debug)]
enum Event {
    Allocate(u64),
    Free,
    /// Ends the call with part of its memory as caches, and part as a result.
    Finish(Kept),
    Cancel,
    Deliver,
    Close,
}

struct Model {
    ledger: Ledger,
    connections: Vec<Connection>,
}

impl Model {
    fn new() -> Self {
        let mut ledger = Ledger::new(LIMIT);
        let open = |at| Connection { id: ledger.open(at == 0), ..Connection::default() };
        Model { connections: (0..CONNECTIONS).map(open).collect(), ledger }
    }

    fn used(&self) -> u64 {
        self.connections.iter().map(Connection::size).sum()
    }

    fn position(&self, id: u64) -> usize {
        self.connections.iter().position(|one| one.id == id).unwrap()
    }

    fn end(&mut self, at: usize, kept: Kept, result: u64) {
        let one = &mut self.connections[at];
        if matches!(kept, Kept::Caches | Kept::Snapshot) {
            (one.work, one.is_large) = (0, false);
        }
        (one.kept, one.is_running, one.must_stop, one.waits_for) = (kept, false, false, None);
        one.result += result;
        self.ledger.end(one.id, one.caches + one.work, result, kept);
    }

    /// Checks that the pool is full, that no cache is left, and that nothing larger could have failed instead.
    fn check_victim(&self, victim: usize, asker: usize, bytes: u64) {
        let wanted = |at: usize| if at == asker { bytes } else { self.connections[at].waits_for.unwrap_or(0) };
        let size = self.connections[victim].size() + wanted(victim);
        if victim == asker && size > LARGE_LIMIT {
            return;
        }
        assert!(self.used() + bytes > LARGE_LIMIT, "a call fails although there is room");
        for one in &self.connections {
            assert!(one.is_running || one.caches == 0, "a call fails before the caches have given way");
            let is_paused = one.result == 0 && matches!(one.kept, Kept::Snapshot | Kept::Cursor);
            let could_fail = if one.is_running { !one.must_stop } else { is_paused };
            assert!(!could_fail || one.size() <= size, "{one:?} is larger than the victim");
        }
    }

    /// Does what `Meter::take` does, up to its next wait. Returns whether anything has changed.
    fn ask(&mut self, at: usize, bytes: u64) -> bool {
        for steps in 0..3 * CONNECTIONS {
            let one = self.connections[at].clone();
            let is_small = !one.is_large && one.work + bytes <= SMALL_WORK_BYTES;
            match self.ledger.take(one.id, bytes, false, true) {
                Step::Proceed => {
                    assert!(self.used() + bytes <= if is_small { LIMIT } else { LARGE_LIMIT });
                    let own = &mut self.connections[at];
                    (own.work, own.is_large, own.waits_for) = (one.work + bytes, !is_small, None);
                    return true;
                }
                Step::Wait => {
                    assert!(!is_small || self.used() + bytes > LIMIT, "small work waits although there is room");
                    self.connections[at].waits_for = Some(bytes);
                    return steps > 0;
                }
                Step::Fail => {
                    if !one.must_stop {
                        self.check_victim(at, at, bytes);
                    }
                    self.end(at, Kept::Caches, 0);
                    return true;
                }
                Step::Stop(id) => {
                    let other = self.position(id);
                    self.check_victim(other, at, bytes);
                    self.connections[other].must_stop = true;
                }
                Step::Reclaim(id, how) => {
                    let other = self.position(id);
                    assert!(!self.connections[other].is_running);
                    if how == Reclaim::Close {
                        assert_ne!(other, 0, "the writer is never closed");
                        self.check_victim(other, at, bytes);
                        self.connections[other].kept = Kept::Caches;
                    }
                    self.connections[other].caches = 0;
                    self.end(other, self.connections[other].kept, 0);
                }
            }
        }
        panic!("a request never ends");
    }

    fn happen(&mut self, at: usize, event: Event) {
        let one = &mut self.connections[at];
        match event {
            Event::Cancel if one.is_running => {
                self.ledger.stop_waiting(one.id);
                self.end(at, Kept::Caches, 0);
            }
            _ if one.waits_for.is_some() => {}
            Event::Allocate(bytes) => {
                if !std::mem::replace(&mut one.is_running, true) {
                    self.ledger.begin(one.id);
                }
                self.ask(at, bytes);
            }
            Event::Free if one.is_running => {
                self.ledger.give_back(one.id, one.work / 2);
                one.work -= one.work / 2;
            }
            Event::Finish(kept) if one.is_running => {
                let kept = if at == 0 && kept != Kept::Caches { Kept::WriteTransaction } else { kept };
                let cached = if matches!(kept, Kept::Caches | Kept::Snapshot) { one.work / 4 } else { 0 };
                let result = one.work / 2;
                (one.caches, one.work) = (one.caches + cached, one.work - cached - result);
                self.end(at, kept, result);
            }
            Event::Deliver => {
                one.result = 0;
                self.ledger.delivered(one.id, 0);
            }
            Event::Close if !one.is_running => {
                self.ledger.close(one.id);
                *one = Connection { id: self.ledger.open(at == 0), ..Connection::default() };
            }
            _ => {}
        }
        while (0..CONNECTIONS).any(|at| self.connections[at].waits_for.is_some_and(|bytes| self.ask(at, bytes))) {}
        assert_eq!(self.ledger.used(), self.used());
        assert!(self.used() <= LIMIT);
        self.check_progress();
    }

    /// A call may wait only for work that is certain to end. An admitted one may wait only for memory that is being freed.
    fn check_progress(&self) {
        let is_leaving = |one: &Connection| one.must_stop || (!one.is_running && one.result > 0);
        let will_end = |one: &Connection| is_leaving(one) || (one.is_large && one.waits_for.is_none());
        for waiter in self.connections.iter().filter(|one| one.waits_for.is_some()) {
            let mut others = self.connections.iter();
            let has_cause = if waiter.is_large { others.any(is_leaving) } else { others.any(will_end) };
            assert!(has_cause, "deadlock: {:#?}", self.connections);
        }
    }
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        6 => (1..2 * MIB).prop_map(Event::Allocate),
        6 => (1..16 * MIB).prop_map(Event::Allocate),
        1 => (1..70 * MIB).prop_map(Event::Allocate),
        1 => Just(Event::Free),
        3 => prop::sample::select(&[Kept::Caches, Kept::Snapshot, Kept::Cursor][..]).prop_map(Event::Finish),
        1 => Just(Event::Cancel),
        3 => Just(Event::Deliver),
        1 => Just(Event::Close),
    ]
}

proptest! {
    #[test]
    fn the_pool_agrees_with_a_model_and_never_deadlocks(events in prop::collection::vec((0..CONNECTIONS, event()), 1..200)) {
        let mut model = Model::new();
        for (at, event) in events {
            model.happen(at, event);
        }
        for event in [Event::Cancel, Event::Close] {
            (0..CONNECTIONS).for_each(|at| model.happen(at, event.clone()));
        }
        prop_assert_eq!(model.ledger.used(), 0);
    }
}

#[test]
fn a_paused_query_cannot_use_the_reserve_for_the_caches_that_it_has_lost() {
    let mut model = Model::new();
    let first = [Event::Allocate(3 * MIB), Event::Finish(Kept::Caches), Event::Allocate(MIB)];
    for event in first.into_iter().chain([Event::Finish(Kept::Cursor), Event::Deliver]) {
        model.happen(1, event);
    }
    model.happen(2, Event::Allocate(55 * MIB));
    model.happen(1, Event::Allocate(3 * MIB));
    assert_eq!(model.connections[1].waits_for, Some(3 * MIB));
}

#[test]
fn large_work_waits_until_all_admitted_work_has_room_to_grow() {
    let mut ledger = Ledger::new(LIMIT);
    let mut start = |is_writer, is_large| {
        let id = ledger.open(is_writer);
        ledger.begin(id);
        ledger.take(id, MIB, is_large, true)
    };
    for _ in 0..LARGE_LIMIT / ASSURED_BYTES {
        assert_eq!(start(false, true), Step::Proceed);
    }
    assert_eq!(start(false, true), Step::Wait);
    assert_eq!([start(false, false), start(true, true)], [Step::Proceed; 2]);
}

/// A connection that has nothing but caches between its calls.
struct Cache {
    account: Account,
    bytes: AtomicU64,
}

impl Cache {
    fn open(pool: &Arc<Pool>) -> Arc<Cache> {
        Arc::new_cyclic(|own: &Weak<Cache>| Cache { account: pool.account(own.clone(), false), bytes: 0.into() })
    }
}

impl Owner for Cache {
    fn reclaim(&self, _: Reclaim, meter: Meter<'_>) {
        meter.count(-(self.bytes.swap(0, Ordering::Relaxed) as i64));
    }
}

#[test]
fn threads_that_compete_all_finish_and_give_everything_back() {
    let pool = Pool::new(LIMIT);
    let compete = |number: u64| {
        let mut cache = Cache::open(&pool);
        for round in 0..50 {
            let (meter, mut used) = (cache.account.begin().unwrap(), 0);
            while used < (number * 7 + round * 11) % 60 * MIB && meter.make_room(MIB as i64, Some(&|| false)) {
                meter.count(MIB as i64);
                used += MIB;
                assert!(pool.usage().0 <= LIMIT);
                thread::yield_now();
            }
            cache.bytes.fetch_add(used.min(MIB), Ordering::Relaxed);
            meter.count(-(used.saturating_sub(MIB) as i64));
            drop(meter);
            if round % 7 == number {
                cache = Cache::open(&pool);
            }
        }
    };
    thread::scope(|scope| (0..8).for_each(|number| drop(scope.spawn(move || compete(number)))));
    assert_eq!(pool.usage().0, 0);
}

#[test]
fn a_waiting_call_gives_up_when_it_is_cancelled() {
    let (pool, has_waited) = (Pool::new(LIMIT), AtomicBool::new(false));
    let (first, second) = (Cache::open(&pool), Cache::open(&pool));
    let (running, waiting) = (first.account.begin().unwrap(), second.account.begin().unwrap());
    assert!(running.make_room(50 << 20, None) && !waiting.make_room(10 << 20, None));
    assert!(!waiting.make_room(10 << 20, Some(&|| has_waited.swap(true, Ordering::Relaxed))));
    assert!(!running.must_stop() && !waiting.must_stop());
    drop(running);
    assert!(waiting.make_room(10 << 20, None));
}
