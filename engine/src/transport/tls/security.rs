//! Decides how a node or a client secures its connections: with certificates, with a secret or a token, or not at all.

use std::sync::Arc;

use super::secret::choice::{Chosen, check_beside_certificates, is_insecure, variable};
use super::source::Source;
use super::{Tls, files};
use crate::config::{Config, TlsFiles};
use crate::credentials::Credentials;
use crate::error::Result;
use crate::status::SecurityStatus;

/// Checks all settings of a node, including those of TLS. Reads neither files nor variables.
pub fn validate(config: &Config) -> Result<()> {
    config.validate_without_tls()?;
    files::check(&config.tls)?;
    if !config.tls.is_empty() {
        return check_beside_certificates(&config.credentials);
    }
    Chosen::token_or_secret(&config.credentials, &|_| None).map(drop)
}

#[derive(Clone, Debug)]
pub struct NodeSecurity {
    pub tls: Option<Arc<Tls>>,
    /// Whether the node may listen beyond loopback without TLS.
    pub is_insecure: bool,
}

impl NodeSecurity {
    /// With certificates, the variables do not count. Blocks on the disk.
    pub fn load(config: &Config, raft_addr: &str) -> Result<NodeSecurity> {
        if !config.tls.is_empty() {
            return Ok(NodeSecurity { tls: Tls::of_node(&config.tls, raft_addr)?, is_insecure: false });
        }
        let is_insecure = is_insecure(&config.credentials, &variable)?;
        let chosen = Chosen::secret(&config.credentials, &variable)?;
        let tls = chosen.map(|chosen| Tls::load(Source::Credentials(chosen), is_insecure)).transpose()?;
        Ok(NodeSecurity { tls, is_insecure })
    }

    pub fn status(&self) -> SecurityStatus {
        match &self.tls {
            None => SecurityStatus::Plaintext,
            Some(tls) if tls.files().is_some() => SecurityStatus::Certificates,
            Some(tls) if tls.allows_plaintext => SecurityStatus::SecretOrPlaintext,
            Some(_) => SecurityStatus::Secret,
        }
    }
}

/// Returns `None` for a client without TLS. With certificates, the variables do not count. Blocks on the disk.
pub fn of_client(files: &TlsFiles, credentials: &Credentials) -> Result<Option<Arc<Tls>>> {
    if !files.is_empty() {
        check_beside_certificates(credentials)?;
        return Tls::of_client(files);
    }
    let Some(chosen) = Chosen::token_or_secret(credentials, &variable)? else { return Ok(None) };
    Tls::load(Source::Credentials(chosen), is_insecure(credentials, &variable)?).map(Some)
}
