//! This side's certificate chain, as the other side sees it if both trust the same CAs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{AlertDescription, Error};

use super::certificate::Certificate;
use super::commands;
use super::diagnosis::diagnose;
use super::expiry::PathExpiry;
use super::fault::{Cure, Fault};
use super::trust::Purpose;
use super::verifier::Verifier;

#[derive(Debug)]
pub struct OwnChain {
    pub cert_path: PathBuf,
    pub key_path: PathBuf,
    /// The certificate of the key, and then the rest of the file.
    pub chain: Vec<CertificateDer<'static>>,
    /// The name that other nodes expect in this node's certificate; `None` for a client.
    pub host: Option<ServerName<'static>>,
    pub verifier: Arc<Verifier>,
    pub loaded_at: UnixTime,
}

/// Why the other side would reject the chain.
pub struct Rejection {
    /// The alert that it would send.
    pub alert: Option<AlertDescription>,
    /// Completes a sentence that begins with "it".
    pub explanation: String,
}

impl OwnChain {
    pub fn verify(&self, purpose: Purpose<'_>, now: UnixTime) -> Result<(), Rejection> {
        let Err(error) = self.verifier.verify(&self.chain, purpose, now) else { return Ok(()) };
        let (alert, unexplained) = match &error {
            Error::InvalidCertificate(why) => (Some(why.clone().into()), Fault::unexplained(why)),
            other => (None, Fault::unexplained(other)),
        };
        let fault = diagnose(&self.verifier.trust, &self.chain, purpose, now).unwrap_or(unexplained);
        let leaf = self.chain.first().and_then(Certificate::parse);
        Err(Rejection { alert, explanation: with_command(&fault, leaf.as_ref(), &self.key_path, self.host.as_ref()) })
    }

    /// Returns the expiry of the path that connections use. Once none is valid, it is that of the path that was valid
    /// when the files were loaded. Returns `None` for a client.
    pub fn expiry(&self, now: UnixTime) -> Option<PathExpiry> {
        let trust = &self.verifier.trust;
        let of = |purpose| [now, self.loaded_at].into_iter().find_map(|time| trust.expiry(&self.chain, purpose, time));
        [Purpose::Server(self.host.as_ref()?), Purpose::Client]
            .into_iter()
            .filter_map(of)
            .min_by_key(PathExpiry::expires)
    }
}

/// Formats a fault of this side's own files, with the command that cures it.
pub fn with_command(
    fault: &Fault,
    leaf: Option<&Certificate<'_>>,
    key: &Path,
    host: Option<&ServerName<'_>>,
) -> String {
    let command = leaf.and_then(|leaf| match fault.cure {
        Cure::Reissue => commands::request(leaf, Some(key), host),
        Cure::NewKey => commands::request(leaf, None, host),
        Cure::Elsewhere => None,
    });
    match command {
        Some(command) => format!("{fault}; to request a new certificate from your CA, run `{command}`"),
        None => fault.to_string(),
    }
}
