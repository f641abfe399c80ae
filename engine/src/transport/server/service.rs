//! Routes each gRPC request to the handler of its method. The service is handwritten, with no generated code.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll};

use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use crate::cluster::Uid;
use crate::transport::peer::receive::{self, PeerMethod};
use crate::transport::protocol::limited_body::LimitedBody;
use crate::transport::protocol::message_stream::MessageReader;
use crate::transport::protocol::methods::{BACKUP, CALL, CALLS, LOG, PEER, SMALL, SNAPSHOT};
use crate::transport::protocol::reply_body::{Framing, HttpAnswer, respond};
use crate::transport::rpc::calls_service::calls;
use crate::transport::rpc::home_cluster::{CLUSTER, NodeCluster};
use crate::transport::rpc::unary_service::{call, raftify_py_call};
use crate::transport::rpc::{backup, log_stream, raftify_py};
use crate::transport::state::access::Action;
use crate::transport::state::inbound::{Accepted, Inbound, refuse_spare};
use crate::transport::state::shared::TransportShared;

#[derive(Clone)]
pub struct RaftService {
    shared: Arc<TransportShared>,
}

impl RaftService {
    pub fn new(shared: Arc<TransportShared>) -> Self {
        RaftService { shared }
    }
}

impl Service<http::Request<Body>> for RaftService {
    type Response = HttpAnswer;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<HttpAnswer, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            let mut answer = route(Arc::clone(&shared), request).await;
            // Lets the client avoid nodes of a different cluster.
            let cluster = Uid::from_bytes(&shared.members.borrow().cluster);
            answer.headers_mut().insert(CLUSTER, NodeCluster::value(cluster));
            Ok(answer)
        })
    }
}

async fn route(shared: Arc<TransportShared>, request: http::Request<Body>) -> HttpAnswer {
    let Some(from) = request.extensions().get::<Accepted>().cloned() else {
        return Status::internal("the connection has no caller; please report this").into_http();
    };
    match request.uri().path() {
        PEER => open_stream(shared, from, request, Method::Peer),
        SNAPSHOT => open_stream(shared, from, request, Method::Snapshot),
        BACKUP => open_stream(shared, from, request, Method::Backup),
        LOG => open_stream(shared, from, request, Method::Log),
        CALL => call(shared, from, request).await,
        CALLS => calls(shared, from, request).await,
        path => match path.strip_prefix(raftify_py::METHODS).map(str::to_owned) {
            Some(method) => raftify_py_call(shared, from, request, method).await,
            None => Status::unimplemented("no such method").into_http(),
        },
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Peer,
    Snapshot,
    Backup,
    Log,
}

/// Starts the task that serves a stream, and returns the response that carries its replies.
fn open_stream(
    shared: Arc<TransportShared>,
    from: Accepted,
    request: http::Request<Body>,
    method: Method,
) -> HttpAnswer {
    // A client is authorized on its stream, which can carry the error.
    if matches!(method, Method::Backup | Method::Log) {
        if let Some(refusal) = refuse_spare(&shared, &from) {
            return refusal;
        }
    } else if let Err(denied) = from.caller.authorize(&shared, Action::Replicate) {
        return Status::permission_denied(denied.message).into_http();
    }
    let Ok(slot) = Arc::clone(&shared.streams).try_acquire_owned() else {
        return Status::resource_exhausted("this node has reached its limit of streams").into_http();
    };

    let open = Arc::new(AtomicBool::new(false));
    let limit = match method {
        Method::Peer => shared.config.max_frame,
        _ => SMALL,
    };
    let stream = MessageReader::new(LimitedBody::handshake(request.into_body(), Arc::clone(&open)), limit);
    let (answers, replies) = mpsc::channel(4);
    let Accepted { standing, caller, client } = from;
    let inbound = Inbound { shared, stream, answers, open, standing, caller };

    tokio::spawn(async move {
        serve_stream(inbound, method).await;
        drop(slot);
    });
    respond(client, Framing::Envelope, ReceiverStream::new(replies).map(|reply| reply.map(|message| vec![message])))
}

async fn serve_stream(mut inbound: Inbound, method: Method) {
    let mut stop = inbound.shared.stop.clone();
    let handler = async {
        match method {
            Method::Peer => receive::serve(&mut inbound, PeerMethod::Peer).await,
            Method::Snapshot => receive::serve(&mut inbound, PeerMethod::Snapshot).await,
            Method::Backup => backup::serve(&mut inbound).await,
            Method::Log => log_stream::serve(&mut inbound).await,
        }
    };
    let end = tokio::select! {
        end = handler => end,
        _ = stop.wait_for(|stop| *stop) => Err(Status::unavailable("the node is closing")),
    };
    if let Err(status) = end {
        let _ = inbound.answers.try_send(Err(status));
    }
}
