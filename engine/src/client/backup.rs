//! The client side of a backup and of the log stream: choosing a node, and deciding when to give up.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use super::cluster::Cluster;
use super::deadlines::timed_out;
use super::search::is_unjoined;
use super::silence::gone_silent;
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::request::{Reply, Request, SnapshotInfo, Timeout};
use crate::snapshots::BackupFile;
use crate::sys::locks::lock;
use crate::transport::rpc::backup::{fetch, NoBackup};
use crate::transport::rpc::log_stream::LogStream;

/// A request that has a connection of its own.
pub(super) enum Transfer {
    /// Writes a backup to this file.
    /// `path` is absolute. The reply repeats the caller's own spelling, `given`.
    Backup {
        path: PathBuf,
        given: PathBuf,
    },
    Log {
        first_index: u64,
    },
}

/// Runs a transfer. Without a timeout, it continues as long as the node keeps responding.
pub(super) async fn run_transfer(
    cluster: &Arc<Cluster>,
    transfer: Transfer,
    timeout: Timeout,
    mut closing: watch::Receiver<bool>,
    withdrawn: oneshot::Receiver<()>,
) -> Result<Reply> {
    let limit = if let Timeout::After(limit) = timeout { Some(limit) } else { None };
    let over = async {
        match limit {
            Some(limit) => sleep(limit).await,
            None => std::future::pending().await,
        }
    };
    let work = async {
        match transfer {
            Transfer::Backup { path, given } => from_any(cluster, &path, &given, limit).await,
            Transfer::Log { first_index } => read_log(cluster, first_index).await,
        }
    };
    let ended_by = tokio::select! {
        biased;
        result = work => return result,
        () = over => return Err(timed_out(limit.unwrap_or_default(), Committed::No)),
        _ = closing.wait_for(|closing| *closing) => "the client was closed",
        Ok(()) = withdrawn => "the request was withdrawn",
    };
    Err(Error::not_done(ErrorCode::Closed, format!("{ended_by} before the backup was complete")))
}

/// Writes a backup of the cluster to a new file, from the first configured address that provides one.
async fn from_any(cluster: &Arc<Cluster>, path: &Path, given: &Path, limit: Option<Duration>) -> Result<Reply> {
    let mut reasons: Vec<Error> = Vec::new();
    let mut addrs: VecDeque<(&String, bool)> = cluster.addrs.iter().map(|addr| (addr, false)).collect();
    let mut prefers_stream = true;
    while let Some((addr, is_postponed)) = addrs.pop_front() {
        let is_last = addrs.iter().all(|(_, is_postponed)| *is_postponed);
        // A node that has not joined a cluster would wait a long time for a leader, so it is asked last.
        if !is_postponed && !is_last && is_unjoined(cluster, addr).await {
            addrs.push_back((addr, true));
            continue;
        }
        let place = path.to_path_buf();
        let begun = tokio::task::spawn_blocking(move || BackupFile::begin(&place)).await;
        let file =
            begun.map_err(|_| Error::not_done(ErrorCode::Internal, "the thread that writes the file failed"))??;
        // Giving up on the last address could only make the backup fail.
        let gone = || async move {
            match is_last {
                true => std::future::pending().await,
                false => gone_silent(cluster, addr).await,
            }
        };
        let fetched = match cluster.connect_apart(addr).await {
            Ok(channel) => fetch(&cluster.client, addr, channel, limit, prefers_stream, file, gone).await,
            Err(error) => Err(NoBackup::There(error)),
        };
        match fetched {
            Ok(meta) => {
                let (index, term, size) = (meta.index, meta.term, meta.state_size());
                return Ok(Reply::Snapshot(SnapshotInfo { index, term, size, path: given.display().to_string() }));
            }
            Err(NoBackup::Here(error)) => return Err(error),
            // This client may be too slow for a stream, so it asks for a stored snapshot.
            Err(NoBackup::There(error)) if prefers_stream && error.code == ErrorCode::Overloaded => {
                prefers_stream = false;
                addrs.push_front((addr, is_postponed));
            }
            Err(NoBackup::There(error)) => reasons.push(error),
        }
    }
    // Prefer an error returned by a node to a connection failure.
    let unreached = |error: &Error| error.code == ErrorCode::ConnectionFailed;
    let informative = reasons.iter().position(|error| !unreached(error)).unwrap_or(0);
    Err(reasons.into_iter().nth(informative).unwrap_or_else(|| Error::not_done(ErrorCode::Internal, "no address")))
}

/// Reads one chunk from the open stream, or else from the first member that provides it.
async fn read_log(cluster: &Arc<Cluster>, first_index: u64) -> Result<Reply> {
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
            let stream = LogStream::open(&cluster.client, addr, channel, gone_silent(cluster, addr)).await?;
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
    let data = stream.read(first_index, || gone_silent(cluster, &addr)).await?;
    *lock(&cluster.log_stream) = Some(stream);
    Ok(Reply::Answered { data: data.into(), index: is_new.into(), digest: 0 })
}
