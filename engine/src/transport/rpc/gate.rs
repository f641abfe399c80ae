//! The only path from a client's request to the driver. Every route uses it, so no route can skip the check of the
//! caller's role (S32, roles).

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::budget::Account;
use crate::error::{Error, ErrorCode, Result};
use crate::request::{Reply, Request, Timeout};
use crate::transport::state::access::{Action, Caller};
use crate::transport::state::shared::TransportShared;
use crate::transport::types::answer_slot::{AnswerSlot, unanswered};
use crate::transport::types::answer_stream::EndOfCalls;
use crate::transport::types::incoming::Incoming;

/// Submits the requests of one caller.
#[derive(Clone)]
pub struct Gate {
    pub shared: Arc<TransportShared>,
    pub caller: Arc<Caller>,
    pub account: Account,
}

impl Gate {
    /// Passes a request to the driver, or answers it with a denial. Returns false if the driver has ended.
    pub fn submit(&self, mut request: Request, timeout: Timeout, answer: AnswerSlot) -> bool {
        if let Request::Query(query) = &mut request {
            query.account = Some(self.account.clone());
        }
        match self.caller.authorize(&self.shared, Action::Request(&request)) {
            Ok(()) => self
                .shared
                .incoming
                .send(Incoming::Call { client: self.account.clone(), request, timeout, answer })
                .is_ok(),
            Err(denied) => {
                let _ = answer.send(Err(denied));
                true
            }
        }
    }

    /// Passes on the number of calls that have failed in the client, unless it may make no calls at all.
    pub fn report_overload_timeouts(&self, count: u32) {
        if self.caller.may_read() {
            let _ = self.shared.incoming.send(Incoming::OverloadTimeouts(count));
        }
    }

    pub fn report_closed(&self, end: EndOfCalls) {
        let _ = self.shared.incoming.send(Incoming::ClientClosed(end));
    }

    /// Submits a request and waits for the reply.
    pub async fn ask(&self, request: Request, timeout: Timeout) -> Result<Reply> {
        let (answer, answered) = oneshot::channel();
        if !self.submit(request, timeout, answer.into()) {
            return Err(Error::not_done(ErrorCode::Closed, "the node is closed"));
        }
        let mut stop = self.shared.stop.clone();
        tokio::select! {
            biased;
            answer = answered => answer.map_err(|_| unanswered())?,
            _ = stop.wait_for(|stop| *stop) => Err(unanswered()),
        }
    }
}
