//! Charges a reply against the byte budget for calls until the client has read it.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;
use tonic::Status;

/// The budget permits that one call holds.
pub struct BookedBytes {
    pub _place: OwnedSemaphorePermit,
    pub answer: OnceLock<OwnedSemaphorePermit>,
}

impl BookedBytes {
    /// Reserves budget for a reply. The reply is sent even if it exceeds the remaining budget. In that case it
    /// takes all that remains, and new calls are rejected until it has been sent.
    pub fn answers(&self, budget: &Arc<Semaphore>, bytes: usize) {
        let share = u32::try_from(bytes.min(budget.available_permits())).unwrap_or(u32::MAX);
        if let Ok(permit) = Arc::clone(budget).try_acquire_many_owned(share) {
            let _ = self.answer.set(permit);
        }
    }
}

/// The body of a reply that is being sent. It holds the call's budget permits.
pub struct Sending {
    pub body: Body,
    pub _held: Arc<BookedBytes>,
}

impl http_body::Body for Sending {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_nobody_reads_leaves_no_room_for_new_calls_until_it_is_gone() {
        for (bytes, left) in [(30, 60), (500, 0)] {
            let budget = Arc::new(Semaphore::new(100));
            let place = Arc::clone(&budget).try_acquire_many_owned(10).unwrap();
            let held = Arc::new(BookedBytes { _place: place, answer: OnceLock::new() });
            let sending = Sending { body: Body::empty(), _held: Arc::clone(&held) };
            held.answers(&budget, bytes);
            drop(held);
            assert_eq!(budget.available_permits(), left);
            drop(sending);
            assert_eq!(budget.available_permits(), 100);
        }
    }
}
