//! The active TLS certificates, which come from files, secrets or tokens, and are reloaded when a file changes.
//!
//! Invariants:
//!
//! - Both sides of every connection present a certificate issued by a CA in `tls_ca` or by that of a secret, and
//!   prove that they own it.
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
pub(super) mod loaded;
#[cfg(test)]
mod malformed_tests;
mod names;
pub(super) mod own_chain;
mod pem;
pub(super) mod reason;
pub(super) mod roles;
pub(super) mod secret;
pub(crate) mod security;
mod source;
mod subject;
#[cfg(test)]
pub(crate) mod test_ca;
#[cfg(test)]
mod tests;
mod trust;
pub(super) mod verifier;

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};

use super::types::unreachable::Unreachable;
use crate::address;
use crate::config::TlsFiles;
use crate::error::{Error, ErrorCode, Result};
use crate::sys::locks::lock;
use files::server_name;
use identity::Identity;
use loaded::{Loaded, Own};
use own_chain::OwnChain;
use source::{Source, Stamp};

/// The minimum interval between checks of the files. They are checked before a connection is made.
pub(super) const LOOK: Duration = Duration::from_secs(1);
/// How long a connection waits for that check. A hung disk must not cut a node off from its peers.
const PATIENCE: Duration = Duration::from_secs(1);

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

/// Completes when a connection has to end.
pub type Removal = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The certificates of one node, or of one client.
pub struct Tls {
    source: Source,
    /// Whether the other side may also connect without TLS, as while a cluster gets its first secret.
    pub allows_plaintext: bool,
    present: Mutex<Present>,
    reloads: watch::Sender<Own>,
    looking: AtomicBool,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").field("source", &self.source).finish_non_exhaustive()
    }
}

/// The TLS configuration for one attempt to dial.
#[derive(Clone, Debug)]
pub struct DialConfig {
    pub loaded: Loaded,
    tls: Arc<Tls>,
}

impl DialConfig {
    /// Checks that the verified certificate of `addr` may act as a node (S32, roles).
    pub fn check_role(&self, addr: &str, chain: Option<&[CertificateDer<'_>]>) -> Result<(), Unreachable> {
        Identity::of(chain, &self.loaded.roles).check_node().map_err(|why| Unreachable {
            code: ErrorCode::Tls,
            reason: format!("{addr}: its certificate {why}"),
            refused: false,
        })
    }

    /// Returns the name to verify in the certificate of `addr`.
    pub fn name(&self, addr: &str) -> Result<ServerName<'static>, Unreachable> {
        let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
        self.tls.source.server_name().or_else(|| server_name(host)).ok_or_else(|| Unreachable {
            code: ErrorCode::Tls,
            refused: false,
            reason: format!(
                "{addr}: {host:?} is not a valid name for a certificate; set tls_server_name to a name in the \
                 node's certificate"
            ),
        })
    }

    /// See [`Tls::secret_removed`].
    pub fn secret_removed(&self, chain: Option<&[CertificateDer<'_>]>) -> Option<Removal> {
        self.tls.secret_removed(chain)
    }

    pub fn allows_plaintext(&self) -> bool {
        self.tls.allows_plaintext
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
        Self::load(Source::of_files(files, Some(own))?, false).map(Some)
    }

    /// Loads the certificates of a client. Returns `None` without TLS. Blocks on the disk.
    ///
    /// Errors: `Tls` with field and path.
    pub fn of_client(files: &TlsFiles) -> Result<Option<Arc<Tls>>> {
        if files.is_empty() {
            return Ok(None);
        }
        Self::load(Source::of_files(files, None)?, false).map(Some)
    }

    fn load(source: Source, allows_plaintext: bool) -> Result<Arc<Tls>> {
        // Stamp the files before reading them, so that a file replaced in between is detected as changed.
        let stamp = source.stamp();
        let loaded = source.load()?;
        let reloads = watch::Sender::new(loaded.own.clone());
        let present = Mutex::new(Present { loaded, stamp, looked: Instant::now(), trouble: None, news: None });
        Ok(Arc::new(Tls { source, allows_plaintext, present, reloads, looking: AtomicBool::new(false) }))
    }

    /// Checks the files if a check is due, and returns the active certificates.
    pub async fn current(self: &Arc<Self>) -> (Loaded, Option<News>) {
        let due = self.source.has_files() && lock(&self.present).looked.elapsed() >= LOOK;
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
        let stamp = self.source.stamp();
        let unchanged = lock(&self.present).stamp == stamp;
        let loaded = (!unchanged).then(|| self.source.load());
        let mut present = lock(&self.present);
        present.looked = Instant::now();
        let what = self.source.noun();
        let news = match loaded {
            None => present.trouble.take().map(|_| Ok(format!("the files match the active {what} again"))),
            Some(Ok(loaded)) => {
                self.reloads.send_replace(loaded.own.clone());
                (present.loaded, present.stamp, present.trouble) = (loaded, stamp, None);
                Some(Ok(format!("reloaded the {what}; new connections use them")))
            }
            // Keep the old stamp, so that a partly replaced set of files is checked again.
            Some(Err(error)) => {
                let told = present.trouble.as_ref() == Some(&error.message);
                present.trouble = Some(error.message.clone());
                (!told).then(|| Err(format!("{}; the previous {what} stay in use until this is fixed", error.message)))
            }
        };
        present.news = news.or(present.news.take());
    }

    pub async fn dialling(self: &Arc<Self>) -> (DialConfig, Option<News>) {
        let (loaded, news) = self.current().await;
        (DialConfig { loaded, tls: Arc::clone(self) }, news)
    }

    /// Returns a future that completes once the secret of this verified chain has been removed from this side's file.
    /// Returns `None` without such a file.
    pub(super) fn secret_removed(&self, chain: Option<&[CertificateDer<'_>]>) -> Option<Removal> {
        if !self.has_credential_file() {
            return None;
        }
        let chain: Vec<_> = chain?.iter().map(|certificate| certificate.clone().into_owned()).collect();
        let is_removed =
            move |own: &Own| matches!(own, Own::Keyring { keyring, .. } if !keyring.has_issuers_of(&chain));
        let mut reloads = self.reloads.subscribe();
        Some(Box::pin(async move { drop(reloads.wait_for(is_removed).await) }))
    }

    pub(super) fn has_credential_file(&self) -> bool {
        self.files().is_none() && self.source.has_files()
    }

    /// Returns the active certificate chain, if it comes from a file.
    pub(super) fn own_chain(&self) -> Option<Arc<OwnChain>> {
        match &lock(&self.present).loaded.own {
            Own::Files(own) => Some(Arc::clone(own)),
            Own::Keyring { .. } => None,
        }
    }

    /// Returns `None` with a secret or a token.
    pub(super) fn files(&self) -> Option<&TlsFiles> {
        match &self.source {
            Source::Files { files, .. } => Some(files),
            Source::Credentials(_) => None,
        }
    }
}
