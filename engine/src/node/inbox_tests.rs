//! Tests of the inbox: its bounds and its end.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::inbox::{Bounds, Inbox, InboxState, Input};
use crate::error::{Committed, ErrorCode, Result};
use crate::machine::MachineAnswer;
use crate::request::Timeout;

/// An inbox in which three requests and a hundred bytes may wait.
fn inbox() -> (Inbox, Arc<InboxState>, UnboundedReceiver<Input>) {
    let (inputs, receiver) = unbounded_channel();
    let state = Arc::<InboxState>::default();
    (Inbox::new(inputs, Arc::clone(&state), Bounds { requests: 3, bytes: 100 }), state, receiver)
}

fn submit(inbox: &Inbox, requests: u64, bytes: u64) -> Result<()> {
    inbox.submit(Input::Reads { tokens: vec![1], timeout: Timeout::None }, requests, bytes)
}

fn refused(submitted: Result<()>) -> Option<(ErrorCode, Committed)> {
    submitted.err().map(|error| (error.code, error.committed))
}

const OVERLOADED: Option<(ErrorCode, Committed)> = Some((ErrorCode::Overloaded, Committed::No));
const CLOSED: Option<(ErrorCode, Committed)> = Some((ErrorCode::Closed, Committed::No));

#[test]
fn requests_and_their_bytes_are_bounded_and_what_is_refused_takes_no_room() {
    let (inbox, state, mut receiver) = inbox();
    submit(&inbox, 2, 60).unwrap();
    for _ in 0..3 {
        assert_eq!(refused(submit(&inbox, 2, 0)), OVERLOADED, "a fourth request");
        assert_eq!(refused(submit(&inbox, 1, 41)), OVERLOADED, "a byte too many");
    }
    submit(&inbox, 1, 40).unwrap();
    assert_eq!(refused(submit(&inbox, 1, 0)), OVERLOADED);
    state.taken(3, 100);
    submit(&inbox, 3, 100).unwrap();
    let waiting = std::iter::from_fn(|| receiver.try_recv().ok()).count();
    assert_eq!(waiting, 3, "what was refused reaches nobody");
}

#[test]
fn what_is_above_the_bounds_by_itself_passes_alone() {
    for (requests, bytes) in [(10, 0), (1, 1000)] {
        let (inbox, state, _receiver) = inbox();
        submit(&inbox, requests, bytes).unwrap();
        assert_eq!(refused(submit(&inbox, 1, 1)), OVERLOADED, "{requests} {bytes}");
        state.taken(requests, bytes);
        submit(&inbox, 1, 1).unwrap();
    }
}

#[test]
fn after_a_close_nothing_is_accepted_but_what_the_machine_has_to_say() {
    let (inbox, _state, mut receiver) = inbox();
    inbox.close(Duration::ZERO);
    assert!(matches!(receiver.try_recv(), Ok(Input::Close(_))));
    for _ in 0..9 {
        assert_eq!(refused(submit(&inbox, 1, 50)), CLOSED);
    }
    assert!(receiver.try_recv().is_err());
    inbox.send(Input::Answer(MachineAnswer::Restored { id: 1 })).unwrap();
    assert!(matches!(receiver.try_recv(), Ok(Input::Answer(_))));
    drop(receiver);
    assert_eq!(refused(inbox.send(Input::Answer(MachineAnswer::Restored { id: 2 }))), CLOSED, "nobody is there");
}

#[test]
fn what_nobody_takes_any_more_takes_no_room() {
    let (inbox, _state, receiver) = inbox();
    drop(receiver);
    for _ in 0..9 {
        assert_eq!(refused(submit(&inbox, 1, 50)), CLOSED);
    }
}
