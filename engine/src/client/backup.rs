//! The client side of a backup and of the log stream: choosing a node, and deciding when to give up.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::deadlines::timed_out;
use super::prober::{any_member, find_member, probe};
use super::silence::gone_silent;
use super::timing::{MAX_REDIALS, PROBE_TIMEOUT};
use crate::error::{Committed, Error, ErrorCode, Result};
use crate::request::{Reply, SnapshotInfo, Timeout};
use crate::snapshots::BackupFile;
use crate::sys::locks::lock;
use crate::transport::rpc::backup::{BackupAsk, NoBackup, fetch};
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

/// Chooses the nodes for a transfer, one after another. Members that reply to a probe come first.
#[derive(Default)]
struct Sources {
    tried: Vec<String>,
    /// An address that is preferred to no other.
    postponed: Option<String>,
    /// Whether a member has replied at the address that was chosen last.
    has_member: bool,
    redials: u32,
}

impl Sources {
    fn untried(&self, cluster: &Cluster) -> Vec<String> {
        let mut addrs = cluster.members.all();
        addrs.retain(|addr| !self.tried.contains(addr));
        addrs.sort_by_key(|addr| self.postponed.as_ref() == Some(addr));
        addrs
    }

    /// Returns a member that replies promptly, or else another address that `may_work`.
    async fn next(&mut self, cluster: &Cluster, may_work: impl Fn(&String) -> bool) -> Option<String> {
        let preferred = self.untried(cluster).into_iter().next()?;
        let found = any_member(cluster, preferred, &self.tried).await;
        self.has_member = found.is_some();
        let addr = match found {
            Some(found) => found.addr,
            // A node that has not joined a cluster would wait a long time for a leader, so it is asked last.
            None => self.untried(cluster).into_iter().filter(may_work).min_by_key(|addr| cluster.is_outsider(addr))?,
        };
        self.tried.push(addr.clone());
        Some(addr)
    }

    /// Returns the first configured address that may lead to a member. A node that is only slow keeps its turn, because
    /// the caller may want that node's state.
    async fn next_configured(&mut self, cluster: &Cluster) -> Option<String> {
        let untried: Vec<_> = cluster.members.configured.iter().filter(|addr| !self.tried.contains(addr)).collect();
        for addr in untried {
            self.has_member = match timeout(PROBE_TIMEOUT, probe(cluster, addr)).await {
                Ok(Ok(finding)) if finding.is_member() => true,
                Err(_elapsed) if !cluster.health(addr, |health| health.was_down()) => false,
                _ => continue,
            };
            self.tried.push(addr.clone());
            return Some(addr.clone());
        }
        None
    }

    async fn next_for_backup(&mut self, cluster: &Cluster) -> Option<String> {
        if let Some(addr) = self.next_configured(cluster).await {
            return Some(addr);
        }
        if self.has_tried_differing_state(cluster).await {
            return None;
        }
        // Addresses that this client can never reach would only delay the error, or hide it.
        self.next(cluster, |addr| cluster.members.configured.contains(addr) || cluster.reaches_discovered()).await
    }

    /// Whether a configured node that was tried reports that the states differ, so that no other can stand in for it.
    async fn has_tried_differing_state(&self, cluster: &Cluster) -> bool {
        let tried = self.tried.iter().filter(|addr| cluster.members.configured.contains(addr)).cloned().collect();
        find_member(cluster, tried, |_, finding| finding.reports_different_states()).await.is_some()
    }

    /// Gives the last address another turn if a member is there, but the transfer's connection has reached another
    /// node. That happens behind a load balancer.
    fn missed_member(&mut self) {
        if self.has_member && self.redials < MAX_REDIALS {
            self.redials = self.redials.saturating_add(1);
            self.tried.pop();
        }
    }
}

/// Writes a backup of the cluster to a new file, from the first member that provides one.
async fn from_any(cluster: &Arc<Cluster>, path: &Path, given: &Path, limit: Option<Duration>) -> Result<Reply> {
    let mut errors = Vec::new();
    let mut sources = Sources::default();
    let mut prefers_stream = true;
    loop {
        let place = path.to_path_buf();
        let begun = tokio::task::spawn_blocking(move || BackupFile::begin(&place)).await;
        let file =
            begun.map_err(|_| Error::not_done(ErrorCode::Internal, "the thread that writes the file failed"))??;

        let Some(addr) = sources.next_for_backup(cluster).await else { break };
        let addr = addr.as_str();
        // Giving up on the last member that replies could only make the backup fail.
        let is_last = sources.has_member && sources.untried(cluster).is_empty();
        let gone = || async move {
            match is_last {
                true => std::future::pending().await,
                false => gone_silent(cluster, addr).await,
            }
        };
        let names_node = matches!(&cluster.members.configured[..], [only] if only == addr);
        let asked = BackupAsk::new(limit, prefers_stream, names_node);
        let fetched = match cluster.connect_apart(addr).await {
            Ok(channel) => fetch(&cluster.client, addr, channel, asked, file, gone).await,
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
                sources.tried.pop();
            }
            Err(NoBackup::There(error)) if error.code != ErrorCode::Removed => errors.push(error),
            Err(NoBackup::There(error) | NoBackup::Unopened(error)) => {
                sources.missed_member();
                errors.push(error);
            }
        }
    }
    Err(most_informative(errors, rank))
}

/// Reads one chunk from the open stream, or else from the first member that provides it.
async fn read_log(cluster: &Arc<Cluster>, first_index: u64) -> Result<Reply> {
    let mut sources = Sources::default();
    let open = lock(&cluster.log_stream).take();
    if let Some(stream) = open {
        // The stream may only have expired, so its member gets another chance, after the others.
        sources.postponed = Some(stream.addr.clone());
        if let Ok(reply) = read_from(cluster, stream, first_index, false).await {
            return Ok(reply);
        }
    }

    let mut errors = Vec::new();
    while let Some(addr) = sources.next(cluster, |_| true).await {
        let read = async {
            let channel = cluster.connect_apart(&addr).await?;
            let opened = LogStream::open(&cluster.client, &addr, channel, gone_silent(cluster, &addr)).await;
            let stream = opened.inspect_err(|_| sources.missed_member())?;
            read_from(cluster, stream, first_index, true).await
        };
        match read.await {
            Ok(reply) => return Ok(reply),
            Err(error) => errors.push(error),
        }
    }
    Err(most_informative(errors, |error| match error.code {
        // That member may have the entries, so it is too early to report a gap.
        ErrorCode::Overloaded => 0,
        ErrorCode::HistoryLost => 1,
        ErrorCode::InvalidArgument => 2,
        // A node of the old cluster may still run after a restore, and would report that it has no leader.
        ErrorCode::ClusterMismatch => 3,
        _ => rank(error),
    }))
}

/// Prefers a member's error to a connection failure. A removed node's error counts only if no member is left.
fn rank(error: &Error) -> u8 {
    match error.code {
        ErrorCode::Removed => 6,
        ErrorCode::ConnectionFailed => 5,
        _ => 4,
    }
}

fn most_informative(errors: Vec<Error>, rank: impl Fn(&Error) -> u8) -> Error {
    errors.into_iter().min_by_key(rank).unwrap_or_else(|| Error::not_done(ErrorCode::Internal, "no address"))
}

/// Reads a chunk, and keeps the stream for the next call if that succeeds. The reply's `index` is 1 for a new stream.
async fn read_from(cluster: &Arc<Cluster>, mut stream: LogStream, first_index: u64, is_new: bool) -> Result<Reply> {
    let addr = stream.addr.clone();
    let data = stream.read(first_index, || gone_silent(cluster, &addr)).await?;
    *lock(&cluster.log_stream) = Some(stream);
    Ok(Reply::Answered { data: data.into(), index: is_new.into(), digest: 0 })
}
