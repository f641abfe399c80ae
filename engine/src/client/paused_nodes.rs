//! Routes requests around a node whose state machine is paused, for example for a snapshot (S30, snapshot pauses).
//!
//! The node announces the start and the end of its pause. In between, requests that need a state machine go to
//! another member, provided that one responds. Requests that are in flight follow if they are safe to retry. All
//! other requests stay, because they may be meant for that particular node.

use std::collections::HashSet;
use std::sync::Arc;

use super::cluster::Cluster;
use super::search::first;
use crate::request::Request;
use crate::sys::locks::lock;

#[derive(Default)]
pub(super) struct PausedNodes {
    /// The addresses of the nodes that are paused.
    paused: HashSet<String>,
    /// The member that is used while the current node is paused.
    substitute: Option<String>,
}

impl PausedNodes {
    /// Forgets a node that has failed. If it is still paused, it says so on the next connection.
    pub(super) fn forget(&mut self, addr: &str) {
        self.paused.remove(addr);
        self.substitute.take_if(|substitute| substitute == addr);
    }
}

fn needs_machine(request: &Request) -> bool {
    use Request::{CloseSession, OpenSession, Propose, ProposeInSession, Query, Read};
    matches!(request, Propose(_) | ProposeInSession(..) | OpenSession | CloseSession(_) | Read | Query(_))
}

impl Cluster {
    /// Records whether the node at `addr` is paused, and looks for a substitute if one is needed.
    pub(super) fn note_pause(self: &Arc<Self>, addr: &str, paused: bool) {
        if !paused {
            lock(&self.paused_nodes).paused.remove(addr);
            return;
        }
        lock(&self.paused_nodes).paused.insert(addr.to_owned());
        self.moved.notify_waiters();
        if self.is_paused(&self.pick_unpaused()) {
            tokio::spawn(Arc::clone(self).find_substitute());
        }
    }

    async fn find_substitute(self: Arc<Self>) {
        let others = self.others(&self.pick(), &Request::Read);
        let cluster = &*self;
        let asked = others
            .iter()
            .map(|other| async move { (cluster.answers(other).await && !cluster.is_paused(other)).then_some(other) });
        if let Some(found) = first(asked).await {
            lock(&self.paused_nodes).substitute = Some(found.clone());
            self.moved.notify_waiters();
        }
    }

    pub(super) fn is_paused(&self, addr: &str) -> bool {
        lock(&self.paused_nodes).paused.contains(addr)
    }

    /// Returns the current node, or its substitute while it is paused.
    pub(super) fn pick_unpaused(&self) -> String {
        let current = self.pick();
        let paused_nodes = lock(&self.paused_nodes);
        match &paused_nodes.substitute {
            Some(other) if paused_nodes.paused.contains(&current) && !paused_nodes.paused.contains(other) => {
                other.clone()
            }
            _ => current,
        }
    }

    /// Returns the node to send this request to.
    pub(super) fn pick_for(&self, request: &Request) -> String {
        if needs_machine(request) {
            self.pick_unpaused()
        } else {
            self.pick()
        }
    }

    /// Whether the node at `addr` is paused, and another one can serve the request.
    pub(super) fn is_bypassed(&self, addr: &str, request: &Request) -> bool {
        needs_machine(request) && self.is_paused(addr) && !self.is_paused(&self.pick_unpaused())
    }

    /// Waits until [`Self::is_bypassed`] holds.
    pub(super) async fn bypassed(&self, addr: &str, request: &Request) {
        loop {
            let moved = self.moved.notified();
            if self.is_bypassed(addr, request) {
                return;
            }
            moved.await;
        }
    }
}
