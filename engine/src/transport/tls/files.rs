//! Validates the TLS settings, and reads the certificate files.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::{Error as PemError, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::SingleCertAndKey;

use super::certificate::{Certificate, Chain};
use super::commands::{self, Content};
use super::diagnosis::{ca_as_leaf, parse_fault};
use super::fault::{Cure, Fault, with_note};
use super::identity::{Identity, has_role};
use super::key::Key;
use super::key_type::SUPPORTED_KEYS;
use super::loaded::{Loaded, Own, provider};
use super::own_chain::{OwnChain, with_command};
use super::pem;
use super::roles::Roles;
use super::trust::Purpose;
use super::verifier::Verifier;
use crate::config::TlsFiles;
use crate::error::{Error, ErrorCode, Result};

/// The maximum number of bytes read from a file, far more than any certificate file needs.
const MAX_FILE: u64 = 4 << 20;

struct CertificateFile {
    all: Vec<CertificateDer<'static>>,
    /// Says which sections were not read, if any.
    skipped: Option<String>,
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

/// Reads the files and checks them. `host` is the name that other nodes expect in this node's
/// certificate; `None` for a client. Blocks on the disk.
///
/// Errors: `Tls` with field and path.
pub fn load(files: &TlsFiles, host: Option<&ServerName<'static>>) -> Result<Loaded> {
    let provider = Arc::new(provider());
    let CertificateFile { all: chain, skipped } = certificates("tls_cert", &files.cert, Content::Chain)?;
    let key = key(&files.key)?;
    let verifier = Arc::new(verifier(&files.ca, &provider)?);
    let noted = |mut error: Error| {
        error.message = with_note(error.message, skipped.as_deref());
        error
    };
    let (certified, leaf_number) = key.certified(&chain).ok_or_else(|| noted(mismatch(files, &key, &chain, host)))?;

    let own = Arc::new(OwnChain {
        cert_path: files.cert.clone(),
        key_path: files.key.clone(),
        chain: certified.cert.clone(),
        leaf_number,
        skipped: skipped.clone(),
        host: host.cloned(),
        verifier: Arc::clone(&verifier),
        loaded_at: UnixTime::now(),
    });
    let mut roles = Roles::new(files)?;
    if let Some(host) = host {
        check_own(files, &own, host, &roles).map_err(noted)?;
        roles.node_has_role = has_role(&own.chain);
    }

    let certified = Arc::new(SingleCertAndKey::from(certified));
    Loaded::new(provider, verifier, certified, Own::Files(own), roles)
}

fn verifier(path: &Path, provider: &Arc<CryptoProvider>) -> Result<Verifier> {
    let CertificateFile { all: cas, skipped } = certificates("tls_ca", path, Content::Cas)?;
    let mut roots = RootCertStore::empty();
    for (number, ca) in (1..).zip(&cas) {
        let malformed = |_| of_file("tls_ca", path, format_args!("certificate {number} {}", Fault::malformed()));
        roots.add(ca.clone()).map_err(malformed)?;
    }
    Verifier::new(cas, skipped, roots, provider).map_err(|e| of_file("tls_ca", path, e))
}

/// Explains why `key` works with no certificate of `chain`.
fn mismatch(files: &TlsFiles, key: &Key, chain: &[CertificateDer<'static>], host: Option<&ServerName<'_>>) -> Error {
    let of_key = |why: String| of_file("tls_key", &files.key, why);
    let of_cert = |why: String| of_file("tls_cert", &files.cert, why);
    let parsed = Chain::parse(chain, 1);
    let owner = chain.iter().find(|one| key.signer_for(one).is_some()).and_then(Certificate::parse);
    let leaf = match (parsed.certificates.iter().find(|one| !one.is_ca()), parsed.malformed, parsed.leaf()) {
        (Some(leaf), ..) | (None, None, Some(leaf)) => leaf,
        (None, Some(number), _) if chain.len() > 1 => {
            return of_cert(format!("certificate {number} {}", Fault::malformed()));
        }
        _ => return of_cert(Fault::malformed().to_string()),
    };
    if let Some(ca) = owner.as_ref().filter(|_| leaf.is_ca()) {
        return of_cert(ca_as_leaf(&ca.name()).to_string());
    }
    let explained = |fault: Fault| with_command(&fault, Some(leaf), &files.key, host);

    if !key.is_usable() {
        return of_key(match key.kind() {
            Some(kind) if !kind.can_sign() => {
                explained(Fault::new(Cure::NewKey, format_args!("is {kind}, which is not supported"), SUPPORTED_KEYS))
            }
            _ => "is damaged; copy the file again".into(),
        });
    }
    if let Some(fault) = parse_fault(leaf) {
        return of_cert(explained(fault));
    }
    if !leaf.key_type().can_sign() {
        let problem = format!("has an unsupported key: the public key of {} is {}", leaf.name(), leaf.key_type());
        return of_cert(explained(Fault::new(Cure::NewKey, problem, SUPPORTED_KEYS)));
    }

    let (file, name) = (files.cert.display(), leaf.name());
    of_key(match owner {
        Some(ca) => format!("is the key of the CA {} in {file}; use the key of {name}", ca.name()),
        None => format!("is not the key of the certificate in {file} ({name}); use a matching key and certificate"),
    })
}

/// Verifies this node's certificate as the other members will, so that any problem is reported on the node that has
/// the files.
fn check_own(files: &TlsFiles, own: &OwnChain, host: &ServerName<'_>, roles: &Roles) -> Result<()> {
    let sides = [(Purpose::Server(host), "that they connect to"), (Purpose::Client, "that connects to them")];
    for (purpose, side) in sides {
        own.verify(purpose, own.loaded_at).map_err(|explanation| {
            let why = format!("the other members would reject it from a node {side}: it {explanation}");
            of_file("tls_cert", &files.cert, why)
        })?;
    }
    let identity = Identity::of(Some(&own.chain), roles);
    identity.check_node().map_err(|why| of_file("tls_cert", &files.cert, why))
}

fn read(field: &str, path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE).read_to_end(&mut bytes))
        .map_err(|e| of_file(field, path, format_args!("cannot be read: {e}; check the path and its permissions")))?;
    Ok(bytes)
}

fn key(path: &Path) -> Result<Key> {
    let bytes = read("tls_key", path)?;
    let text = pem::normalized(&bytes);
    let is_encrypted = text.windows(9).any(|w| w == b"ENCRYPTED");
    let why = match PrivateKeyDer::from_pem_slice(&text) {
        Ok(der) => return Ok(Key::new(der)),
        Err(_) if is_encrypted => format!(
            "the key is encrypted; provide it without a passphrase, in a file that only this application's user can \
             read, such as the result of `{}`",
            commands::decrypt_key(path)
        ),
        Err(PemError::NoItemsFound) => {
            format!("contains no private key in PEM format (PRIVATE KEY){}", other_format(path, &bytes, Content::Key))
        }
        Err(error) => pem::damage(&error),
    };
    Err(of_file("tls_key", path, why))
}

fn certificates(field: &str, path: &Path, wanted: Content) -> Result<CertificateFile> {
    let bytes = read(field, path)?;
    let all: Vec<_> = CertificateDer::pem_slice_iter(&pem::normalized(&bytes))
        .collect::<Result<_, _>>()
        .map_err(|e| of_file(field, path, pem::damage(&e)))?;
    // The web pages of Microsoft's CA label a bundle as a certificate.
    if matches!(all.as_slice(), [only] if commands::is_pkcs7(only)) {
        let advice = commands::pkcs7_conversion(path, wanted);
        return Err(of_file(field, path, format_args!("is labelled as a certificate, but {advice}")));
    }
    if all.is_empty() {
        let advice = other_format(path, &bytes, wanted);
        return Err(of_file(field, path, format_args!("contains no certificate in PEM format (CERTIFICATE){advice}")));
    }
    Ok(CertificateFile { all, skipped: commands::skipped_sections(path, &bytes, wanted) })
}

/// Returns the end of the message about a file without the `wanted` PEM sections.
fn other_format(path: &Path, bytes: &[u8], wanted: Content) -> String {
    match commands::conversion(path, bytes, wanted) {
        Some(advice) => format!(": {advice}"),
        None => "; check the path, or convert the file with openssl".into(),
    }
}
