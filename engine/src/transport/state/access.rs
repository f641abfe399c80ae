//! Decides what the other side of an accepted connection may do, and logs its administrative actions (S32, roles).

use std::fmt;
use std::net::SocketAddr;

use super::shared::TransportShared;
use crate::error::{Error, ErrorCode, Result};
use crate::request::{MemberChange, Request, has_prefix};
use crate::transport::tls::identity::{Identity, Proof};
use crate::transport::tls::roles::Role;

/// The longest description of an action in the log, in characters.
const MAX_LOGGED: usize = 500;

/// The other side of an accepted connection.
#[derive(Debug)]
pub struct Caller {
    pub addr: SocketAddr,
    /// `None` without TLS, where every caller has all rights.
    pub identity: Option<Identity>,
}

/// Something that a caller asks for.
#[derive(Clone, Copy)]
pub enum Action<'a> {
    Request(&'a Request),
    Backup,
    ReadLog,
    /// Opening a stream of Raft messages, or sending a snapshot.
    Replicate,
}

impl Action<'_> {
    /// Returns the lowest role that may do this, and a phrase for it. There is no default arm, so that a new
    /// request cannot be added without a decision.
    fn needs(self, admin_prefix: &[u8]) -> (Role, &'static str) {
        let request = match self {
            Action::Request(request) => request,
            Action::Backup => return (Role::Admin, "take a backup"),
            Action::ReadLog => return (Role::Admin, "follow the log"),
            Action::Replicate => return (Role::Node, "send Raft messages"),
        };
        if request.proposed().is_some_and(|command| has_prefix(command, admin_prefix)) {
            return (Role::Admin, "change the data directly");
        }

        match request {
            Request::Query(query) if has_prefix(&query.data, admin_prefix) => (Role::Admin, "read the data directly"),
            Request::Read | Request::Query(_) | Request::Status => (Role::ReadOnly, "read"),
            Request::Propose(_)
            | Request::ProposeInGroup(..)
            | Request::ProposeInSession(..)
            | Request::OpenSession
            | Request::CloseSession(_) => (Role::Client, "write"),
            Request::ReserveId { .. } | Request::Join { .. } | Request::ChangeMembers(_) | Request::Leave => {
                (Role::Admin, "change the members")
            }
            Request::TransferLeader(_) | Request::StepDown => (Role::Admin, "change the leader"),
            Request::Admin(command) => (Role::Admin, command.describe().0),
            Request::AcknowledgeReplacedStates => (Role::Admin, "acknowledge replaced states"),
            Request::Snapshot => (Role::Admin, "take a snapshot"),
            Request::Message(_) => Action::Replicate.needs(admin_prefix),
        }
    }

    fn arguments(self) -> Option<String> {
        let Action::Request(request) = self else { return None };
        Some(match request {
            Request::ReserveId { addr } => format!("reserve an id for {addr:?}"),
            Request::Join { id, addr, .. } => format!("join node {id} at {addr:?}"),
            Request::ChangeMembers(changes) => changes.iter().map(describe).collect::<Vec<_>>().join(", "),
            Request::Leave => "remove this node".into(),
            Request::TransferLeader(Some(id)) => format!("to node {id}"),
            Request::Admin(command) => command.describe().1?,
            _ => return None,
        })
    }
}

fn describe(change: &MemberChange) -> String {
    match change {
        MemberChange::Add { id, addr, learner: false } => format!("add node {id} at {addr:?}"),
        MemberChange::Add { id, addr, learner: true } => format!("add learner {id} at {addr:?}"),
        MemberChange::Promote { id } => format!("promote node {id}"),
        MemberChange::Demote { id } => format!("demote node {id}"),
        MemberChange::Remove { id } => format!("remove node {id}"),
        MemberChange::UpdateAddress { id, addr } => format!("move node {id} to {addr:?}"),
    }
}

impl Caller {
    /// Whether the caller has any role at all.
    pub fn may_read(&self) -> bool {
        self.identity.as_ref().is_none_or(|identity| identity.role.is_ok())
    }

    /// Fails with `PermissionDenied` unless the caller's role allows the action. Logs denials and administrative
    /// actions.
    pub fn authorize(&self, shared: &TransportShared, action: Action<'_>) -> Result<()> {
        let (needed, verb) = action.needs(&shared.config.admin_prefix);
        if let Some(reason) = self.denial(needed, verb) {
            shared.log_rejection("request", self.addr, reason.clone());
            return Err(Error::not_done(ErrorCode::PermissionDenied, reason).lasting());
        }
        if needed == Role::Admin {
            let mut line = format!("audit: {self} asked to {verb}");
            if let Some(arguments) = action.arguments() {
                line.extend(": ".chars().chain(arguments.chars().take(MAX_LOGGED)));
            }
            shared.log(slog::Level::Info, line);
        }
        Ok(())
    }

    fn denial(&self, needed: Role, verb: &str) -> Option<String> {
        let Identity { name, role, proof } = self.identity.as_ref()?;
        let why = match (role, proof) {
            (Ok(role), _) if *role >= needed => return None,
            (Ok(role), Proof::Token) => {
                let remedy = match needed {
                    Role::Node => "the cluster's secret".into(),
                    _ => format!("one from `raftify_cli secret token {needed}`"),
                };
                return Some(format!(
                    "permission denied: the token has the role {role}, which may not {verb}; use {remedy}"
                ));
            }
            (Ok(_), Proof::ClientCertificateWithoutRole) => {
                format!("has no role, so it counts as a client, which may not {verb}; use one with the role {needed}")
            }
            (Ok(role), Proof::Certificate) => {
                format!("has the role {role}, which may not {verb}; use one with the role {needed}")
            }
            (Err(why), _) => why.clone(),
        };
        Some(format!("permission denied: the certificate {name:?} {why}"))
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.identity {
            Some(identity) => write!(f, "{:?} at {}", identity.name, self.addr),
            None => write!(f, "the caller at {}", self.addr),
        }
    }
}
