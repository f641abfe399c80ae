//! Readable explanations of TLS failures. rustls reports which rule was violated; these messages say what to check.

use std::fmt::Debug;
use std::io;

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{AlertDescription, Error, InvalidMessage};

use super::fault::{Fault, with_note, words};
use super::loaded::Own;
use super::own_chain::OwnChain;
use super::trust::Purpose;

/// The side of a connection on which a failure is seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Dialled,
    Taken,
}

/// The error of a connection without TLS to a listener that wants TLS.
#[derive(Debug, thiserror::Error)]
#[error(
    "the server requires TLS; set RAFTIFY_ACCESS_TOKEN or RAFTIFY_SECRET if its cluster has a secret, or else tls_cert, tls_key \
     and tls_ca"
)]
pub struct Expected;

/// Explains a handshake failure. Returns `None` if the failure is unrelated to TLS.
pub fn handshake(error: &io::Error, side: Side, own: Option<&Own>) -> Option<String> {
    let inner = error.get_ref()?;
    let own = match own {
        Some(Own::Keyring { name, .. }) => return with_secret(error, side, name),
        Some(Own::Files(own)) => Some(own.as_ref()),
        None => None,
    };
    if let Some(expected) = inner.downcast_ref::<Expected>() {
        return Some(expected.to_string());
    }
    if let Some(fault) = inner.downcast_ref::<Fault>() {
        return Some(format!("its certificate {fault}"));
    }
    let error = inner.downcast_ref::<Error>()?;
    Some(match (error, side) {
        (Error::InvalidCertificate(why), _) => format!("its certificate {}", Fault::unexplained(why)),
        (Error::NoCertificatesPresented, _) => "it presented no certificate; give it one from a CA in tls_ca".into(),
        (Error::InvalidMessage(_), Side::Dialled) => {
            "the server does not use TLS; configure a certificate there too, or remove it from this side".into()
        }
        (Error::InvalidMessage(_), Side::Taken) => "it does not use TLS; configure a certificate there too".into(),
        (Error::PeerIncompatible(why), _) => incompatible(why),
        (Error::NoApplicationProtocol, _) => incompatible(error),
        (Error::PeerMisbehaved(why), _) => broken(why),
        (Error::AlertReceived(alert), _) => with_note(alerted(*alert, side, own?), own?.skipped.as_deref()),
        (other, _) => broken(other),
    })
}

/// Explains a failure on a side whose secrets or tokens are in the setting or variable `name`.
fn with_secret(error: &io::Error, side: Side, name: &str) -> Option<String> {
    let mismatch = || match side {
        Side::Dialled => format!(
            "it has another secret than the one that {name} comes from, or it uses certificates; check the address, and \
             use its cluster's secret or a token from that secret"
        ),
        Side::Taken => {
            "it has neither this node's secret nor a token from it; give a node the same secret, and a client \
                        the output of `raftify_cli secret token client`"
                .into()
        }
    };
    let inner = error.get_ref()?;
    if inner.is::<Fault>() {
        return Some(mismatch());
    }
    Some(match (inner.downcast_ref::<Error>()?, side) {
        (Error::InvalidCertificate(_) | Error::NoCertificatesPresented | Error::AlertReceived(_), _) => mismatch(),
        (Error::InvalidMessage(_), Side::Dialled) => format!(
            "the server does not use TLS; check that this is a node's Raft port. If so, give it the secret too, or \
             else unset {name} or set RAFTIFY_INSECURE=1 on this side"
        ),
        (Error::InvalidMessage(_), Side::Taken) => "it does not use TLS; give it the secret or a token, or set \
                                                    RAFTIFY_INSECURE=1 on this node to accept every caller"
            .into(),
        (other, _) => broken(other),
    })
}

/// Whether a dialled server has answered with something other than TLS.
pub fn speaks_no_tls(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    matches!(error, Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}

/// Explains an alert with which the other side has ended the handshake.
fn alerted(alert: AlertDescription, side: Side, own: &OwnChain) -> String {
    let rejected = format!("it rejected this {}'s certificate", if side == Side::Dialled { "side" } else { "node" });
    if let Some(fault) = own_fault(alert, side, own) {
        return format!("{rejected}, which {fault} (tls_cert is {})", own.cert_path.display());
    }

    let own = own.cert_path.display();
    let why = match alert {
        AlertDescription::CertificateExpired => {
            format!("which has expired or is not valid yet; renew {own}, or correct the clocks")
        }
        AlertDescription::UnknownCA => format!(
            "whose CA it does not trust; add the CA of {own} to its tls_ca, and any intermediates to the certificate's file"
        ),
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
    format!("{rejected}, {why}")
}

/// Returns the fault of this side's chain, if it would cause the alert that was received.
fn own_fault(alert: AlertDescription, side: Side, own: &OwnChain) -> Option<String> {
    // This alert depends on the other side's CAs, which may differ from ours.
    if alert == AlertDescription::UnknownCA {
        return None;
    }
    let purpose = if side == Side::Dialled { Purpose::Client } else { Purpose::Server(own.host.as_ref()?) };
    own.explain_alert(alert, purpose, UnixTime::now())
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

/// Whether a caller's first byte starts a TLS handshake. HTTP/2 starts with a letter.
pub fn starts_handshake(byte: u8) -> bool {
    byte == 0x16
}
