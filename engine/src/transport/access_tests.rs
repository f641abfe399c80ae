//! Tries every request on every route with every kind of certificate (S32, roles).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use prost::Message;
use rcgen::{DnType, SanType};
use tokio::sync::mpsc;

use super::connection::connect::{DialTimeouts, connect};
use super::connection::host_names::HostNames;
use super::connection::sanitized_channel::SanitizedChannel;
use super::protocol::codec::{error_from_wire, tests::any_request};
use super::protocol::envelope::Envelope;
use super::protocol::methods::{BACKUP, LOG, PEER, SNAPSHOT};
use super::rpc::backup::{BackupAsk, BackupPart, BackupPartBody};
use super::rpc::client::{Sent, ask};
use super::rpc::client_connection::ClientConnection;
use super::rpc::home_cluster::ClientLink;
use super::rpc::raftify_py::{Bare, METHODS};
use super::tests::{Host, run, settings};
use super::tls::Tls;
use super::tls::test_ca::{Ca, write};
use super::{Incoming, TlsFiles, TransportConfig, Unreachable};
use crate::error::{Committed, Error, ErrorCode};
use crate::request::{InSession, Query, Request};

/// The expected rights, written independently of the code. Each row adds to those before it.
const RIGHTS: [(&str, &str); 4] = [
    ("read-only", "Read Query Status py:GetPeers py:DebugNode"),
    ("client", "Propose ProposeInGroup ProposeInSession OpenSession CloseSession py:Propose"),
    (
        "admin",
        "ReserveId Join ChangeMembers Leave TransferLeader StepDown SetVersion SetQuota Verify Repair Snapshot \
         ForceVersion AcknowledgeReplacedStates Erase backup log py:ChangeConfig py:LeaveJoint py:CreateSnapshot",
    ),
    ("node", "Message peer-stream snapshot-stream"),
];

/// The name of a request's variant, or of its admin command.
fn name(request: &Request) -> String {
    format!("{request:?}").trim_start_matches("Admin(").chars().take_while(char::is_ascii_alphabetic).collect()
}

fn rank(action: &str) -> usize {
    RIGHTS.iter().position(|(_, rights)| rights.split(' ').any(|right| right == action)).expect(action)
}

fn files(ca: &Ca, dir: &tempfile::TempDir, role: Option<&str>) -> TlsFiles {
    let pair = ca.issue(|params| {
        params.distinguished_name.push(DnType::CommonName, "alice\n");
        params
            .subject_alt_names
            .extend(role.map(|role| SanType::URI(format!("raftify-role:{role}").try_into().unwrap())));
    });
    write(dir.path(), &pair, &ca.pem)
}

async fn dial(files: &TlsFiles, addr: &str) -> Result<SanitizedChannel, Unreachable> {
    let (dialling, _) = Tls::of_client(files).unwrap().unwrap().dialling().await;
    connect(addr, &HostNames::default(), DialTimeouts::from(&settings(7, "")), Some(dialling)).await
}

/// One request of each kind, by the name of its variant.
fn requests() -> BTreeMap<String, Request> {
    let (mut runner, strategy) = (TestRunner::deterministic(), any_request());
    (0..500)
        .map(|_| strategy.new_tree(&mut runner).unwrap().current())
        .map(|request| (name(&request), request))
        .collect()
}

/// Sends one message, and returns the first one of the reply.
async fn first_reply<C>(
    channel: &SanitizedChannel,
    path: &str,
    codec: C,
    message: Bytes,
) -> Result<Bytes, tonic::Status>
where
    C: tonic::codec::Codec<Encode = Bytes, Decode = Bytes>,
{
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready().await.unwrap();
    let (body, path) = (tonic::Request::new(tokio_stream::once(message)), PathAndQuery::try_from(path).unwrap());
    Ok(grpc.streaming(body, path, codec).await?.into_inner().message().await?.unwrap_or_default())
}

/// Tries everything, and returns each action with whether it was denied.
async fn try_everything(channel: SanitizedChannel) -> Vec<(String, bool)> {
    let is_denial = |error: Error| {
        let denied = error.code == ErrorCode::PermissionDenied;
        assert!(!denied || (error.committed == Committed::No && !error.retryable()), "{error:?}");
        denied
    };
    let link = ClientLink::new(mpsc::unbounded_channel().0);
    let stream = ClientConnection::open(channel.clone(), "node", Duration::from_secs(30), link).await.unwrap();
    assert!(stream.has_stream());
    let mut tried = Vec::new();
    for (name, request) in requests() {
        let unary = ask("node", channel.clone(), &request, None, &Sent::default()).await;
        let streamed = stream.ask("node", &request, None, &Sent::default()).await;
        tried.extend([unary, streamed].map(|reply| (name.clone(), reply.is_err_and(is_denial))));
    }
    let has_denial =
        |reply: Result<Bytes, tonic::Status>| reply.is_err_and(|s| s.code() == tonic::Code::PermissionDenied);
    for method in ["GetPeers", "DebugNode", "Propose", "ChangeConfig", "LeaveJoint", "CreateSnapshot"] {
        let reply = first_reply(&channel, &format!("{METHODS}{method}"), Bare, Bytes::new()).await;
        tried.push((format!("py:{method}"), has_denial(reply)));
    }
    for (name, path) in [("peer-stream", PEER), ("snapshot-stream", SNAPSHOT)] {
        tried.push((name.into(), has_denial(first_reply(&channel, path, Envelope::default(), Bytes::new()).await)));
    }
    for (name, path) in [("backup", BACKUP), ("log", LOG)] {
        // This is the default request of both methods.
        let part = first_reply(&channel, path, Envelope::default(), BackupAsk::default().encode_to_vec().into()).await;
        let Some(BackupPartBody::Refused(error)) = BackupPart::decode(part.unwrap()).unwrap().body else { panic!() };
        tried.push((name.into(), is_denial(error_from_wire(error))));
    }
    tried
}

#[test]
fn every_route_allows_exactly_the_rights_of_a_role() {
    let named = RIGHTS.iter().enumerate().map(|(rank, (role, _))| (Some(*role), rank + 1));
    let cases = named.flat_map(|(role, ranks)| [(role, false, ranks), (role, true, ranks)]);
    for (role, require_role, ranks) in cases.chain([(None, false, 4), (None, true, 0), (Some("root"), false, 0)]) {
        run(async {
            let (ca, dirs) = (Ca::new("ours"), [(); 2].map(|()| tempfile::tempdir().unwrap()));
            let own = TlsFiles { require_role, ..files(&ca, &dirs[0], Some("node")) };
            let tls = Tls::of_node(&own, "127.0.0.1:0").unwrap();
            let mut host = Host::start(TransportConfig { tls, ..settings(1, "127.0.0.1:0") }).await;
            let channel = dial(&files(&ca, &dirs[1], role), &host.transport.local_addr()).await.unwrap();
            let (mut reached, mut log) = (Vec::new(), Vec::new());
            let driver = async {
                while let Some(incoming) = host.heard.recv().await {
                    match incoming {
                        Incoming::Call { request, answer, .. } => {
                            reached.push(name(&request));
                            let _ = answer.send(Err(Error::not_done(ErrorCode::Internal, "reached the driver")));
                        }
                        Incoming::Log { message, .. } => log.push(message),
                        _ => {}
                    }
                }
            };
            let tried = tokio::select! {
                tried = try_everything(channel) => tried,
                () = driver => panic!("the transport has ended"),
            };
            for (action, denied) in &tried {
                assert_eq!(*denied, rank(action) >= ranks, "{action} as {role:?}, require_role {require_role}");
            }
            for right in RIGHTS.iter().flat_map(|(_, rights)| rights.split(' ')) {
                assert!(tried.iter().any(|(action, _)| action == right), "{right} was not tried");
            }
            assert!(reached.iter().all(|action: &String| rank(action) < ranks), "{role:?} reached {reached:?}");
            let audited = log.iter().any(|line| line.starts_with("audit: \"alice\\n\" at ") && line.contains("repair"));
            assert_eq!(audited, ranks >= 3, "{log:?}");
            assert_eq!(log.iter().any(|line| line.contains("permission denied")), ranks < 4, "{log:?}");
        });
    }
}

/// Sends these bytes as every kind of command and query on every route, and returns whether each call was denied.
async fn denials_of(channel: &SanitizedChannel, data: &'static [u8]) -> Vec<bool> {
    let command = Bytes::from_static(data);
    let query = Query { data: command.clone(), ..Query::default() };
    let requests = [
        Request::Propose(command.clone()),
        Request::ProposeInGroup(1, command.clone()),
        Request::ProposeInSession(InSession { session: 1, sequence: 1, ..InSession::default() }, command),
        Request::Query(Query { seen: Some(0), ..query.clone() }),
        Request::Query(Query { stale: true, ..query.clone() }),
        Request::Query(query),
    ];

    let link = ClientLink::new(mpsc::unbounded_channel().0);
    let stream = ClientConnection::open(channel.clone(), "node", Duration::from_secs(30), link).await.unwrap();
    assert!(stream.has_stream());
    let mut denials = Vec::new();
    for request in requests {
        let unary = ask("node", channel.clone(), &request, None, &Sent::default()).await;
        let streamed = stream.ask("node", &request, None, &Sent::default()).await;
        denials.extend([unary, streamed].map(|reply| reply.unwrap_err().code == ErrorCode::PermissionDenied));
    }

    let mut message = Vec::new();
    prost::encoding::bytes::encode(1, &data.to_vec(), &mut message);
    let reply = first_reply(channel, &format!("{METHODS}Propose"), Bare, message.into()).await;
    denials.push(reply.unwrap_err().code() == tonic::Code::PermissionDenied);
    denials
}

#[test]
fn a_call_with_the_admin_prefix_needs_that_role_on_every_route() {
    // The role, the node's prefix, the call, and whether it is denied.
    let cases: [(&str, &[u8], &'static [u8], bool); 8] = [
        ("read-only", b"adm", b"adm!", true),
        ("client", b"adm", b"adm!", true),
        ("client", b"adm", b"adm", true),
        ("client", b"adm", b"ad", false),
        ("client", b"adm", b"!adm", false),
        ("client", b"", b"adm!", false),
        ("admin", b"adm", b"adm!", false),
        ("node", b"adm", b"adm!", false),
    ];
    for (role, prefix, data, is_denied) in cases {
        run(async {
            let (ca, dirs) = (Ca::new("ours"), [(); 2].map(|()| tempfile::tempdir().unwrap()));
            let tls = Tls::of_node(&files(&ca, &dirs[0], Some("node")), "127.0.0.1:0").unwrap();
            let config = TransportConfig { tls, admin_prefix: prefix.to_vec(), ..settings(1, "127.0.0.1:0") };
            let mut host = Host::start(config).await;
            let channel = dial(&files(&ca, &dirs[1], Some(role)), &host.transport.local_addr()).await.unwrap();

            let mut reached = 0;
            let driver = async {
                while let Some(incoming) = host.heard.recv().await {
                    if let Incoming::Call { answer, .. } = incoming {
                        reached += 1;
                        let _ = answer.send(Err(Error::not_done(ErrorCode::Internal, "reached the driver")));
                    }
                }
            };
            let denials = tokio::select! {
                denials = denials_of(&channel, data) => denials,
                () = driver => panic!("the transport has ended"),
            };

            assert!(denials.iter().all(|denied| *denied == is_denied), "{role} sent {data:?}: {denials:?}");
            assert_eq!(reached, if is_denied { 0 } else { denials.len() }, "{role} sent {data:?}");
        });
    }
}

#[test]
fn only_a_node_certificate_can_start_or_pose_as_a_node() {
    run(async {
        let (ca, dirs) = (Ca::new("ours"), [(); 2].map(|()| tempfile::tempdir().unwrap()));
        for (role, require_role, why) in [(Some("admin"), false, "has the role admin"), (None, true, "has no role")] {
            let own = TlsFiles { require_role, ..files(&ca, &dirs[0], role) };
            assert!(Tls::of_node(&own, "127.0.0.1:0").unwrap_err().message.contains(why));
            // Loading the files as a client's skips the check at startup.
            let tls = Tls::of_client(&own).unwrap();
            let host = Host::start(TransportConfig { tls, ..settings(1, "127.0.0.1:0") }).await;
            let client = TlsFiles { require_role, ..files(&ca, &dirs[1], Some("client")) };
            let Err(error) = dial(&client, &host.transport.local_addr()).await else { panic!("{role:?} is accepted") };
            assert!(error.code == ErrorCode::Tls && error.reason.contains(why), "{error:?}");
        }
    });
}
