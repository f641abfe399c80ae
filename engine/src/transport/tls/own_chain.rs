//! This side's certificate chain, as the other side sees it if both trust the same CAs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{AlertDescription, Error};

use super::certificate::{Certificate, Chain};
use super::commands;
use super::diagnosis::{diagnose, diagnose_alert};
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
    /// The position of the key's certificate in the file, from 1.
    pub leaf_number: usize,
    /// Says which sections of the file were not read, if any.
    pub skipped: Option<String>,
    /// The name that other nodes expect in this node's certificate; `None` for a client.
    pub host: Option<ServerName<'static>>,
    pub verifier: Arc<Verifier>,
    pub loaded_at: UnixTime,
}

impl OwnChain {
    /// The error says why the other side would reject the chain, and completes a sentence that begins with "it".
    pub fn verify(&self, purpose: Purpose<'_>, now: UnixTime) -> Result<(), String> {
        let chain = Chain::parse(&self.chain, self.leaf_number);
        match self.rejection(&chain, purpose, now) {
            Some((_, fault)) => Err(self.explain(&chain, &fault)),
            None => Ok(()),
        }
    }

    /// Returns the fault for which the other side has sent `alert`, if the chain shows it. The result completes a
    /// sentence that begins with "it".
    pub fn explain_alert(&self, alert: AlertDescription, purpose: Purpose<'_>, now: UnixTime) -> Option<String> {
        let chain = Chain::parse(&self.chain, self.leaf_number);
        let fault = match self.rejection(&chain, purpose, now) {
            // A CA that is missing here may be present there.
            Some((expected, fault)) if expected == Some(alert) && fault.cure != Cure::Trust => fault,
            _ => diagnose_alert(alert, &chain, purpose, now)?,
        };
        Some(self.explain(&chain, &fault))
    }

    /// Returns the alert that a side with the same CAs would send, and its cause.
    fn rejection(
        &self,
        chain: &Chain<'_>,
        purpose: Purpose<'_>,
        now: UnixTime,
    ) -> Option<(Option<AlertDescription>, Fault)> {
        let (alert, unexplained) = match self.verifier.verify(&self.chain, purpose, now).err()? {
            Error::InvalidCertificate(why) => (Some(why.clone().into()), Fault::unexplained(&why)),
            other => (None, Fault::unexplained(&other)),
        };
        Some((alert, diagnose(&self.verifier.trust, chain, purpose, now).unwrap_or(unexplained)))
    }

    fn explain(&self, chain: &Chain<'_>, fault: &Fault) -> String {
        with_command(fault, chain.leaf(), &self.key_path, self.host.as_ref())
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
        Cure::Trust | Cure::Elsewhere => None,
    });
    match command {
        Some(command) => format!("{fault}; to request a new certificate from your CA, run `{command}`"),
        None => fault.to_string(),
    }
}
