//! Tests of the total and of the shares for calls and frames.

use std::sync::atomic::AtomicBool;
use std::task::Wake;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const TOTAL: usize = 14 * MIB;
const LARGEST: usize = 4 * MIB;

/// Returns a budget whose total is half the sum of its shares.
fn small_budget() -> Budget {
    let config = Config {
        max_proposal_size: LARGEST as u64,
        max_buffer_bytes: Some(TOTAL as u64),
        max_inflight_bytes: 4 << 20,
        max_pending_bytes: 8 << 20,
        max_uncommitted_size: 8 << 20,
        max_reply_bytes: 8 << 20,
        ..Config::default()
    };
    Budget::new(Limits::of(&config), || {})
}

fn used(budget: &Budget) -> [usize; 5] {
    budget.shares().map(|row| row.used.unwrap() as usize)
}

fn frame(budget: &Budget, bytes: usize) -> Option<FrameCharge> {
    match budget.poll_frame(bytes, Waker::noop()) {
        Poll::Ready(charge) => Some(charge),
        Poll::Pending => None,
    }
}

/// Lets a hundred clients take all the calls of this size that they can.
fn flood(budget: &Budget, bytes: usize) -> Vec<CallCharge> {
    let accounts = (0..100).map(|_| budget.call_account());
    accounts.flat_map(|account| std::iter::from_fn(move || account.take(bytes).ok())).collect()
}

#[test]
fn clients_that_take_all_they_can_leave_room_for_a_small_call() {
    let budget = Budget::new(Limits::of(&Config::default()), || {});
    let charges = [16 * MIB, MIB, 64 * KIB].map(|bytes| flood(&budget, bytes));
    let error = budget.call_account().take(MIB).unwrap_err();
    assert!(error.retryable() && error.message.contains("max_inflight_bytes (67108864)"), "{error}");
    assert!(budget.call_account().take(PER_CALL + 100).is_ok());
    drop(charges);
    assert_eq!(used(&budget), [0; 5]);
}

#[test]
fn a_flood_of_smaller_calls_does_not_keep_out_the_largest() {
    for bytes in [KIB, 100 * KIB, MIB] {
        let budget = small_budget();
        let mut charges = flood(&budget, bytes);
        // The flood may have the extra call, and then that one ends.
        charges.retain(|charge| charge.kind != CallKind::Extra);
        let largest = budget.call_account().take(LARGEST).unwrap();
        assert!(flood(&budget, LARGEST).is_empty(), "{bytes}");
        drop(largest);
    }
}

#[test]
fn a_full_total_rejects_large_requests_and_names_its_setting() {
    let budget = small_budget();
    let _first = budget.call_account().take(MIB).unwrap();
    budget.report(CoreUsage { pending: MIB, total: TOTAL - 3 * MIB, ..CoreUsage::default() });
    for error in [budget.call_account().take(MIB).unwrap_err(), budget.check_local(0, MIB as u64).unwrap_err()] {
        assert!(error.retryable() && error.message.contains("max_buffer_bytes (14680064)"), "{error}");
    }
    assert!(budget.check_local(0, 100).is_ok() && budget.check_local(0, LARGEST as u64).is_ok());
}

#[test]
fn a_total_that_is_the_sum_of_the_shares_rejects_nothing() {
    let budget = Budget::new(Limits::of(&Config::default()), || {});
    budget.report(CoreUsage { pending: 200 * MIB, total: 900 * MIB, ..CoreUsage::default() });
    assert!(budget.check_local(0, 16 << 20).is_ok());
    assert!(flood(&budget, 16 * MIB).len() > 1 && !frame(&budget, MIB).unwrap().exceeds_total());
}

#[test]
fn a_frame_that_does_not_fit_waits_for_the_disk_and_for_the_extra_frame() {
    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let (budget, woken) = (small_budget(), Arc::new(Woken::default()));
    let waker = Waker::from(Arc::clone(&woken));
    let full = CoreUsage { total: TOTAL, ..CoreUsage::default() };
    budget.report(CoreUsage { unwritten: LARGEST, ..full });
    assert!(budget.poll_frame(MIB, &waker).is_pending() && frame(&budget, 100).is_none());
    budget.report(full);
    assert!(woken.0.swap(false, Ordering::Relaxed));
    let extra = frame(&budget, MIB).unwrap();
    assert!(extra.exceeds_total() && budget.poll_frame(MIB, &waker).is_pending() && frame(&budget, 100).is_some());
    drop(extra);
    assert!(woken.0.load(Ordering::Relaxed) && frame(&budget, MIB).is_some());
}

/// What the model holds. Each charge is released when it is dropped.
enum Held {
    Call { _charge: CallCharge },
    Frame { _charge: FrameCharge },
    Reply { _result: Bytes },
}

proptest! {
    #[test]
    fn the_budget_counts_what_is_held_stays_bounded_and_starves_nobody(
        steps in proptest::collection::vec(
            (0..6usize, 0..4usize, prop_oneof![2 * KIB..64 * KIB, 64 * KIB..MIB, MIB..LARGEST], any::<prop::sample::Index>()),
            0..200,
        ),
    ) {
        let budget = small_budget();
        let callers = [(); 4].map(|()| budget.call_account());
        let readers = [(); 4].map(|()| budget.account());
        let (mut held, mut core): (Vec<(Held, usize)>, usize) = (Vec::new(), 0);
        for (step, client, bytes, at) in steps {
            let before = used(&budget)[0];
            let new = match step {
                0 | 1 => callers[client].take(bytes).ok().map(|_charge| Held::Call { _charge }),
                2 => frame(&budget, bytes).map(|_charge| Held::Frame { _charge }),
                3 => readers[client].hold(vec![0; bytes].into(), ResultKind::Command).map(|_result| Held::Reply { _result }),
                4 if !held.is_empty() => {
                    held.swap_remove(at.index(held.len()));
                    None
                }
                _ => {
                    core = bytes * client;
                    budget.report(CoreUsage { total: core, ..CoreUsage::default() });
                    None
                }
            };
            // Only an extra message, or the guaranteed part, may take the budget past its total.
            let ledger = budget.ledger();
            let is_excused = match &new {
                Some(Held::Call { _charge: call }) => {
                    call.kind == CallKind::Extra || (call.kind == CallKind::Small && ledger.small_call_bytes <= TOTAL / 8)
                }
                Some(Held::Frame { _charge: frame }) => frame.is_extra || bytes <= SMALL_BODY_BYTES,
                Some(Held::Reply { .. }) => ledger.replies.bytes() <= TOTAL / 8 + LARGEST,
                None => true,
            };
            let extra_result = if step == 3 { bytes } else { 0 };
            prop_assert!(is_excused || before + bytes <= TOTAL || ledger.replies.extra_bytes == extra_result);
            drop(ledger);
            held.extend(new.map(|new| (new, bytes)));

            let of = |wanted: fn(&Held) -> bool| held.iter().filter(|(one, _)| wanted(one)).map(|(_, bytes)| bytes).sum::<usize>();
            let (calls, replies) = (of(|one| matches!(one, Held::Call { .. })), of(|one| matches!(one, Held::Reply { .. })));
            prop_assert_eq!(used(&budget), [core + of(|_| true), calls, 0, 0, replies]);
            prop_assert!(calls <= budget.limits().calls + LARGEST && replies <= budget.limits().replies + LARGEST);
            let extras = |wanted: fn(&Held) -> bool| held.iter().filter(|(one, _)| wanted(one)).count();
            let extra_calls = extras(|one| matches!(one, Held::Call { _charge } if _charge.kind == CallKind::Extra));
            let extra_frames = extras(|one| matches!(one, Held::Frame { _charge } if _charge.is_extra));
            prop_assert!(extra_calls <= 1 && extra_frames <= 1);
            prop_assert!(budget.call_account().take(PER_CALL + 100).is_ok() && frame(&budget, 100).is_some());
        }
        // Unread replies and the core's own bytes never keep out the largest command.
        held.retain(|(one, _)| matches!(one, Held::Reply { .. }));
        prop_assert!(callers[0].take(LARGEST).is_ok() && frame(&budget, LARGEST).is_some());
        held.clear();
        prop_assert_eq!(used(&budget), [core, 0, 0, 0, 0]);
    }
}
