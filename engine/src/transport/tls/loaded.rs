//! The rustls configurations of one side, whether they come from certificate files, secrets or tokens.

use std::sync::Arc;

use tokio_rustls::rustls::client::{ResolvesClientCert, Resumption};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{self, ClientConfig, ServerConfig};

use super::own_chain::OwnChain;
use super::roles::Roles;
use super::secret::keyring::Keyring;
use super::verifier::Verifier;
use crate::error::{Error, ErrorCode, Result};

const H2: &[u8] = b"h2";

#[expect(deprecated, reason = "ring has no post-quantum algorithms, but `key` and the diagnoses depend on its rules")]
pub(super) fn provider() -> CryptoProvider {
    ring::default_provider()
}

/// What this side presents.
#[derive(Clone, Debug)]
pub enum Own {
    Files(Arc<OwnChain>),
    /// `name` is the setting or variable that has the secrets or tokens.
    Keyring {
        name: &'static str,
        keyring: Arc<Keyring>,
    },
}

#[derive(Clone, Debug)]
pub struct Loaded {
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
    pub own: Own,
    pub roles: Arc<Roles>,
}

impl Loaded {
    pub fn new(
        provider: Arc<CryptoProvider>,
        verifier: Arc<Verifier>,
        certified: Arc<impl ResolvesServerCert + ResolvesClientCert + 'static>,
        own: Own,
        roles: Roles,
    ) -> Result<Loaded> {
        let versions = |e: rustls::Error| Error::not_done(ErrorCode::Internal, format!("TLS cannot be set up: {e}"));
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(versions)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(certified.clone());
        // rustls calls every other verifier dangerous. This one leaves each decision to rustls's own.
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(versions)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(certified);
        server.alpn_protocols = vec![H2.to_vec()];
        client.alpn_protocols = vec![H2.to_vec()];
        // Disable session resumption, so that both sides authenticate on every connection. A session ticket would skip
        // that, and would outlive the certificate it was issued for.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        Ok(Loaded { server: Arc::new(server), client: Arc::new(client), own, roles: Arc::new(roles) })
    }
}
