//! The client side of continuous backup: staying with one member, and choosing another when it fails.

use std::sync::Arc;

use super::cluster::Cluster;
use crate::error::{Error, ErrorCode, Result};
use crate::request::{Reply, Request};
use crate::sys::locks::lock;
use crate::transport::rpc::log_stream::LogStream;

/// Reads one chunk from the open stream, or else from the first member that provides it.
pub(super) async fn read_log(cluster: &Arc<Cluster>, first_index: u64) -> Result<Reply> {
    let mut addrs = cluster.others("", &Request::Read);
    let open = lock(&cluster.log_stream).take();
    if let Some(stream) = open {
        // The stream may only have expired, so its member gets another chance, after the others.
        addrs.sort_by_key(|addr| *addr == stream.addr);
        if let Ok(reply) = read_from(cluster, stream, first_index, false).await {
            return Ok(reply);
        }
    }
    let mut errors = Vec::new();
    for addr in &addrs {
        let read = async {
            let channel = cluster.connect_apart(addr).await?;
            let stream = LogStream::open(&cluster.client, addr, channel, cluster.gone_silent(addr)).await?;
            read_from(cluster, stream, first_index, true).await
        };
        match read.await {
            Ok(reply) => return Ok(reply),
            Err(error) => errors.push(error),
        }
    }
    let rank = |error: &Error| match error.code {
        // That member may have the entries, so it is too early to report a gap.
        ErrorCode::Overloaded => 0,
        ErrorCode::HistoryLost => 1,
        ErrorCode::ConnectionFailed => 3,
        _ => 2,
    };
    Err(errors.into_iter().min_by_key(rank).unwrap_or_else(|| Error::not_done(ErrorCode::Internal, "no address")))
}

/// Reads a chunk, and keeps the stream for the next call if that succeeds. The reply's `index` is 1 for a new stream.
async fn read_from(cluster: &Arc<Cluster>, mut stream: LogStream, first_index: u64, is_new: bool) -> Result<Reply> {
    let addr = stream.addr.clone();
    let data = stream.read(first_index, || cluster.gone_silent(&addr)).await?;
    *lock(&cluster.log_stream) = Some(stream);
    Ok(Reply::Answered { data: data.into(), index: is_new.into(), digest: 0 })
}
