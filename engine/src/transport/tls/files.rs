//! Validates the TLS settings, reads the certificate files, and builds the rustls configurations.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::client::{Resumption, WebPkiServerVerifier};
use tokio_rustls::rustls::crypto::{ring, CryptoProvider};
use tokio_rustls::rustls::pki_types::pem::{Error as PemError, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore, ServerConfig};

use super::expiry::Expiry;
use super::identity::Identity;
use super::pem;
use super::reason::{certificate, KINDS};
use super::roles::Roles;
use crate::config::{Config, TlsFiles};
use crate::error::{Error, ErrorCode, Result};

/// The maximum number of bytes read from a file, far more than any certificate file needs.
const MAX_FILE: u64 = 4 << 20;
const H2: &[u8] = b"h2";

/// The configurations built from the files.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
    pub expiries: Vec<Expiry>,
}

fn of_file(field: &str, path: &Path, what: impl std::fmt::Display) -> Error {
    let mut error = Error::not_done(ErrorCode::Tls, format!("{field}: {}: {what}", path.display()));
    (error.field, error.path) = (Some(field.into()), Some(path.into()));
    error
}

/// Converts `name` to the form that certificates use: a host name or an IP address.
pub fn server_name(name: &str) -> Option<ServerName<'static>> {
    ServerName::try_from(name.trim_matches(['[', ']']).to_owned()).ok()
}

/// Checks all settings of a node, including those of TLS.
pub fn validate(config: &Config) -> Result<()> {
    config.validate_without_tls()?;
    check(&config.tls)
}

/// Checks that either all TLS files are configured or none. Does not access the files.
pub fn check(files: &TlsFiles) -> Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    files.check_key_text()?;
    for (field, path) in files.all() {
        if path.as_os_str().is_empty() {
            return Err(Error::config(field, "is not set; TLS needs all of tls_cert, tls_key and tls_ca"));
        }
    }
    if !files.server_name.is_empty() && server_name(&files.server_name).is_none() {
        return Err(Error::config(
            "tls_server_name",
            format!("{:?} is neither a host name nor an IP address", files.server_name),
        ));
    }
    Roles::new(files).map(drop)
}

/// Reads the files and checks them. `own` is the name that other nodes expect in this node's
/// certificate; `None` for a client. Blocks on the disk.
///
/// Errors: `Tls` with field and path.
pub fn load(files: &TlsFiles, own: Option<&ServerName<'_>>) -> Result<Loaded> {
    let provider = Arc::new(ring::default_provider());
    let chain = certificates("tls_cert", &files.cert)?;
    let (key, expiries) = (key(files)?, chain.iter().filter_map(Expiry::of).collect());
    let mut roots = RootCertStore::empty();
    for (number, root) in (1..).zip(certificates("tls_ca", &files.ca)?) {
        let unusable = |e| of_file("tls_ca", &files.ca, format_args!("certificate {number} {}", certificate(&e)));
        roots.add(root).map_err(unusable)?;
    }
    let roots = Arc::new(roots);
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
        .build()
        .map_err(|e| of_file("tls_ca", &files.ca, e))?;
    if let Some(own) = own {
        check_own(files, &chain, own, &roots, &provider, verifier.as_ref())?;
    }
    let fits = |e: rustls::Error| match e {
        rustls::Error::InconsistentKeys(_) => of_file(
            "tls_key",
            &files.key,
            format_args!(
                "is not the key of the certificate in {}; use a matching key and certificate",
                files.cert.display()
            ),
        ),
        rustls::Error::InvalidCertificate(_) => of_file("tls_cert", &files.cert, certificate(&e)),
        _ => of_file("tls_key", &files.key, format_args!("is damaged, or of an unsupported type: {KINDS}")),
    };
    let versions = |e: rustls::Error| Error::not_done(ErrorCode::Internal, format!("TLS cannot be set up: {e}"));
    let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])
        .map_err(versions)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(fits)?;
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(versions)?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .map_err(fits)?;
    server.alpn_protocols = vec![H2.to_vec()];
    client.alpn_protocols = vec![H2.to_vec()];
    // Disable session resumption, so that both sides authenticate on every connection. A session ticket would skip
    // that, and would outlive the certificate it was issued for.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    client.resumption = Resumption::disabled();
    Ok(Loaded { server: Arc::new(server), client: Arc::new(client), expiries })
}

fn key(files: &TlsFiles) -> Result<PrivateKeyDer<'static>> {
    let bytes = read("tls_key", &files.key)?;
    let is_encrypted = bytes.windows(9).any(|w| w == b"ENCRYPTED");
    let why = if is_encrypted {
        "the key is encrypted; provide it without a passphrase, in a file that only this application's user \
         can read"
    } else {
        "contains no private key in PEM format (PRIVATE KEY); check the path, or convert the key with openssl pkey"
    };
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|e| match e {
        PemError::NoItemsFound => of_file("tls_key", &files.key, why),
        _ if is_encrypted => of_file("tls_key", &files.key, why),
        _ => of_file("tls_key", &files.key, pem::damage(&e)),
    })
}

/// Verifies this node's certificate as the other members will, so that any problem is reported on the node that has
/// the files.
fn check_own(
    files: &TlsFiles,
    chain: &[CertificateDer<'static>],
    own: &ServerName<'_>,
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
    as_client: &dyn ClientCertVerifier,
) -> Result<()> {
    let Some((leaf, between)) = chain.split_first() else { return Ok(()) };
    let now = UnixTime::now();
    let refuse = |e: rustls::Error, side: &str| {
        let why = certificate(&e);
        of_file("tls_cert", &files.cert, format_args!("the other members would reject it from a {side}: it {why}"))
    };
    let as_server = WebPkiServerVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider))
        .build()
        .map_err(|e| of_file("tls_ca", &files.ca, e))?;
    as_server.verify_server_cert(leaf, between, own, &[], now).map_err(|e| refuse(e, "node that they connect to"))?;
    as_client.verify_client_cert(leaf, between, now).map_err(|e| refuse(e, "node that connects to them"))?;
    Identity::of(Some(chain), &Roles::new(files)?).check_node().map_err(|why| of_file("tls_cert", &files.cert, why))
}

fn read(field: &str, path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE).read_to_end(&mut bytes))
        .map_err(|e| of_file(field, path, format_args!("cannot be read: {e}; check the path and its permissions")))?;
    Ok(pem::normalized(&bytes))
}

fn certificates(field: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let bytes = read(field, path)?;
    let all: Vec<_> = CertificateDer::pem_slice_iter(&bytes)
        .collect::<Result<_, _>>()
        .map_err(|e| of_file(field, path, pem::damage(&e)))?;
    if all.is_empty() {
        let why = "contains no certificate in PEM format (CERTIFICATE); check the path, or convert the file with openssl x509";
        return Err(of_file(field, path, why));
    }
    Ok(all)
}
