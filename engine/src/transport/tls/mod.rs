//! The active TLS certificates, which are reloaded when their files change.
//!
//! Invariants:
//!
//! - Both sides of every connection present a certificate issued by a CA in `tls_ca`, and prove that they own it.
//! - This module is unused unless TLS is configured.
//! - If the new files are unusable, the previous certificates stay in use.

mod certificate;
mod commands;
mod diagnosis;
pub(super) mod expiry;
mod fault;
pub(super) mod files;
pub(super) mod identity;
mod key;
mod key_type;
#[cfg(test)]
mod malformed_tests;
mod names;
pub(super) mod own_chain;
mod pem;
pub(super) mod reason;
pub(super) mod roles;
mod subject;
#[cfg(test)]
pub(crate) mod test_ca;
#[cfg(test)]
mod tests;
mod trust;
pub(super) mod verifier;

use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ServerConfig};

use super::types::unreachable::Unreachable;
use crate::address;
use crate::config::TlsFiles;
use crate::error::{Error, ErrorCode, Result};
use crate::sys::locks::lock;
use crate::sys::paths;
use files::{Loaded, check, load, server_name};
use identity::Identity;
use own_chain::OwnChain;
use roles::Roles;

/// The minimum interval between checks of the files. They are checked before a connection is made.
const LOOK: Duration = Duration::from_secs(1);
/// How long a connection waits for that check. A hung disk must not cut a node off from its peers.
const PATIENCE: Duration = Duration::from_secs(1);

/// The inode, size and modification time of each of the three files, or `None` if it is missing.
type Stamp = [Option<(u64, u64, i64, i64)>; 3];

struct Present {
    loaded: Loaded,
    /// Identity of the files from which `loaded` was made.
    stamp: Stamp,
    looked: Instant,
    /// The reason why newer files are not in use, if they cannot be used.
    trouble: Option<String>,
    /// A log message that has not been reported yet.
    news: Option<News>,
}

/// A guard that allows the next check to start when this one ends, even by a panic.
struct CheckGuard(Arc<Tls>);

impl Drop for CheckGuard {
    fn drop(&mut self) {
        self.0.looking.store(false, Ordering::Release);
    }
}

/// The result of checking the files, as an informational or error message for the log.
pub type News = Result<String, String>;

/// The certificates of one node, or of one client.
pub struct Tls {
    files: TlsFiles,
    roles: Arc<Roles>,
    /// The name that other nodes expect in this node's certificate; `None` for a client.
    own: Option<ServerName<'static>>,
    present: Mutex<Present>,
    looking: AtomicBool,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").field("files", &self.files).finish_non_exhaustive()
    }
}

/// The TLS configuration for dialling, and the server name to verify if one is configured.
#[derive(Clone, Debug)]
pub struct DialConfig {
    pub config: Arc<ClientConfig>,
    /// For error messages.
    pub own: Arc<OwnChain>,
    name: Option<ServerName<'static>>,
    roles: Arc<Roles>,
}

impl DialConfig {
    /// Checks that the verified certificate of `addr` may act as a node (S32, roles).
    pub fn check_role(&self, addr: &str, chain: Option<&[CertificateDer<'_>]>) -> Result<(), Unreachable> {
        Identity::of(chain, &self.roles).check_node().map_err(|why| Unreachable {
            code: ErrorCode::Tls,
            reason: format!("{addr}: its certificate {why}"),
            refused: false,
        })
    }

    /// Returns the name to verify in the certificate of `addr`.
    pub fn name(&self, addr: &str) -> Result<ServerName<'static>, Unreachable> {
        let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
        self.name.clone().or_else(|| server_name(host)).ok_or_else(|| Unreachable {
            code: ErrorCode::Tls,
            refused: false,
            reason: format!(
                "{addr}: {host:?} is not a valid name for a certificate; set tls_server_name to a name in the \
                 node's certificate"
            ),
        })
    }
}

impl Tls {
    /// Loads the certificates of a node that others dial at `raft_addr`. Returns `None` without
    /// TLS. Blocks on the disk.
    ///
    /// Errors: `Tls` with field and path if a file cannot be used, or if the other members would
    /// not accept the certificate.
    pub fn of_node(files: &TlsFiles, raft_addr: &str) -> Result<Option<Arc<Tls>>> {
        if files.is_empty() {
            return Ok(None);
        }
        let (host, _) = address::split("raft_addr", raft_addr)?;
        let name = if files.server_name.is_empty() { host } else { &files.server_name };
        let own = server_name(name).ok_or_else(|| {
            Error::config("raft_addr", format!("{name:?} is not a valid name for a certificate; set tls_server_name"))
        })?;
        Self::load(files, Some(own)).map(Some)
    }

    /// Loads the certificates of a client. Returns `None` without TLS. Blocks on the disk.
    ///
    /// Errors: `Tls` with field and path.
    pub fn of_client(files: &TlsFiles) -> Result<Option<Arc<Tls>>> {
        if files.is_empty() {
            return Ok(None);
        }
        Self::load(files, None).map(Some)
    }

    fn load(files: &TlsFiles, own: Option<ServerName<'static>>) -> Result<Arc<Tls>> {
        check(files)?;
        let [cert, key, ca] = [&files.cert, &files.key, &files.ca].map(|path| paths::absolute(path));
        let files = &TlsFiles { cert, key, ca, ..files.clone() };
        // Stamp the files before reading them, so that a file replaced in between is detected as changed.
        let stamp = stamp(files);
        let loaded = load(files, own.as_ref())?;
        let present = Mutex::new(Present { loaded, stamp, looked: Instant::now(), trouble: None, news: None });
        let looking = AtomicBool::new(false);
        Ok(Arc::new(Tls { files: files.clone(), roles: Arc::new(Roles::new(files)?), own, present, looking }))
    }

    /// Checks the files if a check is due, and returns the active certificates.
    async fn current(self: &Arc<Self>) -> (Loaded, Option<News>) {
        let due = lock(&self.present).looked.elapsed() >= LOOK;
        // Run one check at a time, so that a hung disk blocks one thread instead of one per connection.
        if due && !self.looking.swap(true, Ordering::AcqRel) {
            let looking = CheckGuard(Arc::clone(self));
            let look = tokio::task::spawn_blocking(move || looking.0.look());
            // If the check times out, a later caller receives its message.
            let _ = timeout(PATIENCE, look).await;
        }
        let mut present = lock(&self.present);
        (present.loaded.clone(), present.news.take())
    }

    fn look(&self) {
        let stamp = stamp(&self.files);
        let unchanged = lock(&self.present).stamp == stamp;
        let loaded = (!unchanged).then(|| load(&self.files, self.own.as_ref()));
        let mut present = lock(&self.present);
        present.looked = Instant::now();
        let news = match loaded {
            None => {
                present.trouble.take().map(|_| Ok("the certificate files match the active certificates again".into()))
            }
            Some(Ok(loaded)) => {
                (present.loaded, present.stamp, present.trouble) = (loaded, stamp, None);
                Some(Ok("reloaded the certificates; new connections use them".into()))
            }
            // Keep the old stamp, so that a partly replaced set of files is checked again.
            Some(Err(error)) => {
                let told = present.trouble.as_ref() == Some(&error.message);
                present.trouble = Some(error.message.clone());
                (!told).then(|| {
                    Err(format!("{}; the previous certificates stay in use until this is fixed", error.message))
                })
            }
        };
        present.news = news.or(present.news.take());
    }

    pub async fn dialling(self: &Arc<Self>) -> (DialConfig, Option<News>) {
        let (loaded, news) = self.current().await;
        let name = server_name(&self.files.server_name);
        (DialConfig { config: loaded.client, own: loaded.own, name, roles: Arc::clone(&self.roles) }, news)
    }

    /// Returns the owner of a verified certificate.
    pub(super) fn identify(&self, chain: Option<&[CertificateDer<'_>]>) -> Identity {
        Identity::of(chain, &self.roles)
    }

    /// Returns the active certificate chain.
    pub(super) fn own_chain(&self) -> Arc<OwnChain> {
        Arc::clone(&lock(&self.present).loaded.own)
    }

    pub(super) fn files(&self) -> &TlsFiles {
        &self.files
    }

    pub async fn server_config(self: &Arc<Self>) -> (Arc<ServerConfig>, Option<News>) {
        let (loaded, news) = self.current().await;
        (loaded.server, news)
    }
}

fn stamp(files: &TlsFiles) -> Stamp {
    files.all().map(|(_, path)| {
        let file = std::fs::metadata(path).ok()?;
        Some((file.ino(), file.size(), file.mtime(), file.mtime_nsec()))
    })
}
