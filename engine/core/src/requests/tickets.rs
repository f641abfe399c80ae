//! Requests for a node id, and the tickets with which a node joins (S12, ids are never reused).

use super::Requests;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::requests::operation::Operation;
use crate::types::cluster::{Member, NodeId};
use crate::types::request::{Reply, Ticket, Token};

pub(crate) fn ticket(local: &Local, consensus: &Consensus, peers: &PeerTable, id: NodeId, addr: String) -> Ticket {
    let (leader_id, leader_addr) = peers.leader_hint(local, consensus).unwrap_or((local.id, local.addr.clone()));
    let addr_of = |member: &Member| match peers.addr_of(local, member.id) {
        // The caller finds its own member by this address, even if this node has left it behind.
        known if known.is_empty() && member.addr == addr => addr.clone(),
        known => known,
    };
    let addrs = local.cluster.members().iter().map(|member| (member.id, addr_of(member)));
    let members = addrs.filter(|(_, addr)| !addr.is_empty()).collect();
    Ticket {
        reserved_id: id,
        raft_addr: addr,
        leader_id,
        leader_addr,
        peers: members,
        incarnation: local.cluster.incarnation().map(|i| i.to_string()).unwrap_or_default(),
    }
}

fn ticket_of_member(local: &Local, consensus: &Consensus, peers: &PeerTable, addr: &str) -> Option<Ticket> {
    local.cluster.member_at(addr).map(|member| ticket(local, consensus, peers, member.id, addr.to_owned()))
}

impl Requests {
    /// Reserves an id for a node at `addr`. If a member already has this address, returns that member's id
    /// instead of allocating one. Only an up-to-date leader answers from local state. A follower may not have
    /// seen the member's removal yet, so it goes through the log.
    pub(crate) fn reserve_id(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        token: Token,
        addr: String,
        timeout: Option<Micros>,
    ) {
        match ticket_of_member(local, consensus, peers, &addr).filter(|_| consensus.is_established_leader()) {
            Some(ticket) => self.answer(token, Ok(Reply::Ticket(ticket))),
            None => self.accept(local, token, Operation::ReserveId(addr), timeout),
        }
    }

    /// While there is no leader, answers id requests for known members from local state. The log is
    /// unavailable without a leader, and the missing vote may belong to the very member that needs its ticket
    /// in order to restart.
    pub(crate) fn answer_known_ids(&mut self, local: &Local, consensus: &Consensus, peers: &PeerTable) {
        if consensus.leader_id() != 0 {
            return;
        }
        let ticket = |operation: &Operation| match operation {
            Operation::ReserveId(addr) => ticket_of_member(local, consensus, peers, addr),
            _ => None,
        };
        let pending = self.pending.iter();
        let known: Vec<_> = pending.filter_map(|(request, p)| Some((request, ticket(&p.operation)?))).collect();
        for (request, ticket) in known {
            self.complete(request, Ok(Reply::Ticket(ticket)));
        }
    }
}
