//! Readable explanations of TLS failures. rustls reports which rule was violated; these messages say what to check.

use std::io;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

/// Returns why a certificate was refused, as the end of a sentence that begins with "it" or "its
/// certificate".
pub fn certificate(error: &Error) -> String {
    let Error::InvalidCertificate(why) = error else { return format!("cannot be used: {error}") };
    match why {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired (according to this machine's clock)".into()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet (according to this machine's clock)".into()
        }
        CertificateError::UnknownIssuer => "is not signed by a CA in tls_ca".into(),
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "is valid for {}, not {}: add that name to it, or set tls_server_name to one of its names",
            match presented.as_slice() {
                [] => "nobody".to_owned(),
                names => names.join(", "),
            },
            expected.to_str()
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "has the wrong extended key usage: it needs serverAuth to accept connections, and clientAuth to \
             make them"
                .into()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("uses an unsupported signature algorithm: {KINDS}")
        }
        other => format!("cannot be used: {other}"),
    }
}

/// Advice that lists the supported key types.
pub const KINDS: &str =
    "the keys of the CA and the certificate must be EC P-256 (signed with SHA-256 or SHA-384), EC P-384, Ed25519, \
     or RSA of 2048 to 8192 bits";

/// The side of a connection on which a failure is seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Dialled,
    Taken,
}

/// The error of a connection without TLS to a listener that wants TLS.
#[derive(Debug, thiserror::Error)]
#[error("the server requires TLS; set tls_cert, tls_key and tls_ca on this side too")]
pub struct Expected;

/// Explains a handshake failure. Returns `None` if it is unrelated to TLS.
pub fn handshake(error: &io::Error, side: Side) -> Option<String> {
    let inner = error.get_ref()?;
    if let Some(expected) = inner.downcast_ref::<Expected>() {
        return Some(expected.to_string());
    }
    let error = inner.downcast_ref::<Error>()?;
    Some(match (error, side) {
        (Error::InvalidCertificate(_), _) => format!("its certificate {}", certificate(error)),
        (Error::NoCertificatesPresented, _) => "it presented no certificate".into(),
        (Error::InvalidMessage(_), Side::Dialled) => {
            "the server does not use TLS; configure a certificate there too, or remove it from this side".into()
        }
        (Error::InvalidMessage(_), Side::Taken) => "it does not use TLS".into(),
        (Error::AlertReceived(AlertDescription::CertificateExpired), Side::Dialled) => {
            "it rejected this side's certificate, which has expired; create a new one".into()
        }
        (Error::AlertReceived(alert), Side::Dialled) => {
            format!("it rejected this side's certificate ({alert:?}): its tls_ca must contain the CA that issued it")
        }
        (Error::AlertReceived(alert), Side::Taken) => format!("it rejected this node's certificate ({alert:?})"),
        (other, _) => other.to_string(),
    })
}

/// Whether the bytes start with a TLS alert, which a TLS listener sends unencrypted in response to a plaintext
/// connection. HTTP/2 never starts with these bytes.
pub fn is_alert(bytes: &[u8]) -> bool {
    matches!(bytes, [0x15, 0x03, ..])
}
