//! rustls's verifiers, with a diagnosis of each chain that they reject.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{VerifierBuilderError, WebPkiServerVerifier};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::certificate::Chain;
use super::diagnosis::diagnose;
use super::fault::Fault;
use super::trust::{Purpose, Trust};

tokio::task_local! {
    /// The fault of the chain that the current handshake has rejected. It cannot travel in rustls's error, because
    /// that selects the alert which tells the other side what is wrong.
    static PEER_FAULT: Cell<Option<Fault>>;
}

/// Runs a handshake. If it rejects the other side's chain, the error contains a [`Fault`].
pub async fn diagnosed<T>(handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let with_fault = |error: io::Error| match PEER_FAULT.try_with(Cell::take) {
        Ok(Some(fault)) => io::Error::new(error.kind(), fault),
        _ => error,
    };
    PEER_FAULT.scope(Cell::new(None), async { handshake.await.map_err(with_fault) }).await
}

/// Accepts exactly what rustls's own verifiers accept.
#[derive(Debug)]
pub struct Verifier {
    pub trust: Trust,
    of_servers: Arc<WebPkiServerVerifier>,
    of_clients: Arc<dyn ClientCertVerifier>,
    /// Whether a dialled server learns which CAs are trusted. A file may list too many for that.
    names_its_cas: bool,
}

impl Verifier {
    /// `roots` are made from `cas`.
    pub fn new(
        cas: Vec<CertificateDer<'static>>,
        skipped: Option<String>,
        roots: RootCertStore,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Verifier, VerifierBuilderError> {
        let roots = Arc::new(roots);
        Ok(Verifier {
            trust: Trust { cas, skipped, algorithms: provider.signature_verification_algorithms.all },
            of_servers: WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider))
                .build()?,
            of_clients: WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider)).build()?,
            names_its_cas: false,
        })
    }

    pub fn naming_its_cas(self) -> Verifier {
        Verifier { names_its_cas: true, ..self }
    }

    /// Verifies a chain as a handshake would.
    pub fn verify(&self, chain: &[CertificateDer<'_>], purpose: Purpose<'_>, now: UnixTime) -> Result<(), Error> {
        let (leaf, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        match purpose {
            Purpose::Server(host) => self.of_servers.verify_server_cert(leaf, intermediates, host, &[], now).map(drop),
            Purpose::Client => self.of_clients.verify_client_cert(leaf, intermediates, now).map(drop),
        }
    }

    fn note_fault(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose<'_>,
        now: UnixTime,
    ) {
        let ders: Vec<_> = [leaf].into_iter().chain(intermediates).map(|der| der.as_ref().into()).collect();
        let chain = Chain::parse(&ders, 1);
        let _ = PEER_FAULT.try_with(|fault| fault.set(diagnose(&self.trust, &chain, purpose, now)));
    }
}

/// Implements the methods that both of rustls's traits declare, by calling the field `$verifier`.
macro_rules! delegate_signature_checks {
    ($verifier:ident) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.$verifier.verify_tls12_signature(message, leaf, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.$verifier.verify_tls13_signature(message, leaf, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$verifier.supported_verify_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.of_servers
            .verify_server_cert(leaf, intermediates, host, ocsp_response, now)
            .inspect_err(|_| self.note_fault(leaf, intermediates, Purpose::Server(host), now))
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        self.names_its_cas.then(|| self.of_clients.root_hint_subjects())
    }

    delegate_signature_checks!(of_servers);
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        true
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.of_clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.of_clients
            .verify_client_cert(leaf, intermediates, now)
            .inspect_err(|_| self.note_fault(leaf, intermediates, Purpose::Client, now))
    }

    delegate_signature_checks!(of_clients);
}
