//! Readable explanations of TLS failures. rustls reports which rule was violated; these messages say what to check.

use std::fmt::Debug;
use std::io;
use std::path::Path;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

/// Returns why a certificate was rejected and what to do, as the end of a sentence that begins with "it" or "its
/// certificate".
pub fn certificate(error: &Error) -> String {
    let Error::InvalidCertificate(why) = error else { return unusable(error) };
    match why {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired (according to this machine's clock); renew it, or correct the clock".into()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet (according to this machine's clock); correct the clock, or wait".into()
        }
        CertificateError::UnknownIssuer => {
            "is not signed by a CA in tls_ca; add its CA to that file, and any intermediates to the certificate's file"
                .into()
        }
        CertificateError::BadSignature => {
            "is not signed by a CA in tls_ca, although one has its issuer's name; if the CA was created again, use the \
             same CA file everywhere and issue the certificate from it"
                .into()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let expected = expected.to_str();
            match presented.iter().filter_map(|name| host(name)).collect::<Vec<_>>().as_slice() {
                [] => format!(
                    "has no host among its subject alternative names, and the common name does not count; issue one \
                     for {expected}"
                ),
                hosts => format!(
                    "is valid for {}, not {expected}: add that name to it, or set tls_server_name to one of its names",
                    hosts.join(", ")
                ),
            }
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "has the wrong extended key usage; issue one with serverAuth to accept connections, and clientAuth to \
             make them"
                .into()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("uses an unsupported signature algorithm: {KINDS}")
        }
        CertificateError::BadEncoding => "is not a valid X.509 certificate; copy it again, or issue a new one".into(),
        // rustls does not export the type of these errors, so they are recognised by name.
        CertificateError::Other(other) => match words(&other.0).as_str() {
            "unsupported cert version" => {
                "is an X.509 version 1 certificate; issue a version 3 one, by giving it an extension such as \
                 subjectAltName (-extfile in openssl x509)"
                    .into()
            }
            "ca used as end entity" => {
                "is a CA certificate; use one that the CA has issued (with CA:FALSE), and put it first in its file"
                    .into()
            }
            "end entity used as ca" => {
                "is signed by a certificate that is not a CA; issue it from one with CA:TRUE".into()
            }
            "unsupported critical extension" => {
                "has an unsupported critical extension; issue one without it, or with it marked as not critical".into()
            }
            "path len constraint violated" => {
                "has more intermediates than its CA's path length allows; issue it from a CA closer to the root".into()
            }
            "name constraint violation" => {
                "has a name that its CA's name constraints forbid; issue it for other names, or from another CA".into()
            }
            _ => unusable(&other.0),
        },
        other => unusable(other),
    }
}

fn unusable(error: &impl Debug) -> String {
    format!("cannot be used ({}); issue a new one, for example with raftify_cli tls init", words(error))
}

/// Returns the host in a name that rustls formats as `DnsName("a.example")` or `IpAddress(10.0.0.1)`.
fn host(name: &str) -> Option<&str> {
    let quoted = name.strip_prefix("DnsName(").or_else(|| name.strip_prefix("IpAddress("))?;
    Some(quoted.trim_matches(['"', ')']))
}

/// Spells out the variant of a rare error that has no explanation here: `BadRecordMac` becomes "bad record mac".
fn words(error: &impl Debug) -> String {
    let mut text = String::new();
    let mut after_lowercase = false;
    for letter in format!("{error:?}").chars().take_while(char::is_ascii_alphanumeric) {
        if after_lowercase && letter.is_ascii_uppercase() {
            text.push(' ');
        }
        after_lowercase = !letter.is_ascii_uppercase();
        text.push(letter.to_ascii_lowercase());
    }
    text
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

/// Explains a handshake failure. `own` is the file of this side's certificate. Returns `None` if the failure is
/// unrelated to TLS.
pub fn handshake(error: &io::Error, side: Side, own: Option<&Path>) -> Option<String> {
    let inner = error.get_ref()?;
    if let Some(expected) = inner.downcast_ref::<Expected>() {
        return Some(expected.to_string());
    }
    let error = inner.downcast_ref::<Error>()?;
    Some(match (error, side) {
        (Error::InvalidCertificate(_), _) => format!("its certificate {}", certificate(error)),
        (Error::NoCertificatesPresented, _) => "it presented no certificate; give it one from a CA in tls_ca".into(),
        (Error::InvalidMessage(_), Side::Dialled) => {
            "the server does not use TLS; configure a certificate there too, or remove it from this side".into()
        }
        (Error::InvalidMessage(_), Side::Taken) => "it does not use TLS; configure a certificate there too".into(),
        (Error::PeerIncompatible(why), _) => incompatible(why),
        (Error::NoApplicationProtocol, _) => incompatible(error),
        (Error::PeerMisbehaved(why), _) => broken(why),
        (Error::AlertReceived(alert), _) => alerted(*alert, side, own?),
        (other, _) => broken(other),
    })
}

/// Explains an alert with which the other side has ended the handshake.
fn alerted(alert: AlertDescription, side: Side, own: &Path) -> String {
    let own = own.display();
    let why = match alert {
        AlertDescription::CertificateExpired => {
            format!("which has expired or is not valid yet; renew {own}, or correct the clocks")
        }
        AlertDescription::UnknownCA => format!("whose CA it does not trust; add the CA of {own} to its tls_ca"),
        AlertDescription::DecryptError => format!(
            "whose signature it cannot verify; check that its tls_ca has the CA of {own}, and not another of that name"
        ),
        AlertDescription::UnsupportedCertificate => {
            let usage = if side == Side::Dialled { "clientAuth" } else { "serverAuth" };
            format!("which has the wrong extended key usage; issue {own} again with {usage}")
        }
        AlertDescription::BadCertificate if side == Side::Taken => {
            format!("probably for its host names; check that {own} has the host that the other side connects to")
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::CertificateRevoked
        | AlertDescription::CertificateRequired
        | AlertDescription::AccessDenied => format!("{own}; its log has the reason"),
        AlertDescription::HandshakeFailure
        | AlertDescription::ProtocolVersion
        | AlertDescription::InsufficientSecurity
        | AlertDescription::NoApplicationProtocol => return incompatible(&alert),
        _ => return broken(&alert),
    };
    format!("it rejected this {}'s certificate, {why}", if side == Side::Dialled { "side" } else { "node" })
}

fn incompatible(why: &impl Debug) -> String {
    format!(
        "its TLS settings are incompatible ({}); check the address, and that both sides allow TLS 1.3 with HTTP/2",
        words(why)
    )
}

fn broken(why: &impl Debug) -> String {
    format!("the TLS handshake failed ({}); check the address, and any proxy between the two sides", words(why))
}

/// Whether the bytes start with a TLS alert, which a TLS listener sends unencrypted in response to a plaintext
/// connection. HTTP/2 never starts with these bytes.
pub fn is_alert(bytes: &[u8]) -> bool {
    matches!(bytes, [0x15, 0x03, ..])
}
