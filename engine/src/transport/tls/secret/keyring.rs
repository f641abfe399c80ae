//! The certificates of a side's secrets or tokens, and the choice among them.
//!
//! Each side names the CAs that it trusts, and presents a certificate from one that the other side has named. So two
//! sides connect if they have any secret in common, and a rotation has no order to get wrong.

use std::sync::Arc;

use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::authority::Issued;
use crate::transport::tls::certificate::Certificate;

/// Each certificate with the subject of its CA, in DER.
#[derive(Debug)]
pub struct Keyring(Vec<(Vec<u8>, Arc<CertifiedKey>)>);

fn entry(issued: Issued, provider: &CryptoProvider) -> Option<(Vec<u8>, Arc<CertifiedKey>)> {
    let certificate = CertificateDer::from(issued.certificate);
    let issuer = issuer_of(&certificate)?;
    let key = PrivatePkcs8KeyDer::from(issued.key).into();
    Some((issuer, Arc::new(CertifiedKey::from_der(vec![certificate], key, provider).ok()?)))
}

fn issuer_of(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    Some(Certificate::parse(certificate)?.fields.issuer().as_raw().to_vec())
}

impl Keyring {
    /// Returns `None` if a certificate or a key is malformed.
    pub fn new(all: Vec<Issued>, provider: &CryptoProvider) -> Option<Keyring> {
        all.into_iter().map(|issued| entry(issued, provider)).collect::<Option<_>>().map(Keyring)
    }

    /// Whether a chain that was verified earlier still comes from one of these secrets. Every issuer counts, because
    /// the holder of a secret could give an intermediate the name of another secret's CA.
    pub fn has_issuers_of(&self, chain: &[CertificateDer<'_>]) -> bool {
        let is_known = |issuer: Vec<u8>| self.0.iter().any(|(ca, _)| *ca == issuer);
        chain.iter().all(|certificate| issuer_of(certificate).is_some_and(is_known))
    }

    /// Without a common CA, it presents the first certificate, so that both sides learn why the handshake fails.
    fn for_cas(&self, trusted: &[impl AsRef<[u8]>]) -> Option<Arc<CertifiedKey>> {
        let common = self.0.iter().find(|(ca, _)| trusted.iter().any(|name| name.as_ref() == ca));
        common.or(self.0.first()).map(|(_, key)| Arc::clone(key))
    }
}

impl ResolvesServerCert for Keyring {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.for_cas(hello.certificate_authorities().unwrap_or_default())
    }
}

impl ResolvesClientCert for Keyring {
    fn resolve(&self, trusted: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.for_cas(trusted)
    }

    fn has_certs(&self) -> bool {
        true
    }
}
