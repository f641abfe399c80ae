//! The CA of a secret, and the certificates that it issues.
//!
//! The CA's key and name must never change for a secret, because tokens and the nodes of other releases depend on them.

use data_encoding::HEXLOWER;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    PKCS_ED25519, SanType, date_time_ymd,
};
use ring::{digest, hmac};
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

use crate::error::{Error, ErrorCode, Result};
use crate::sys::random::random_bytes;
use crate::transport::tls::roles::{ROLE_SCHEME, Role};

/// The host name in every node's certificate, whatever its address.
pub const NODE_NAME: &str = "raftify-node";
/// What precedes the seed of an Ed25519 key in PKCS #8 (RFC 8410).
const PKCS8_HEADER: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

pub type Secret = [u8; 32];

/// What one side needs for a connection, each part in DER. A token is its encoding.
#[derive(prost::Message)]
#[prost(skip_debug)]
pub struct Issued {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub certificate: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub ca: Vec<u8>,
}

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: Vec<u8>,
}

impl Authority {
    pub fn derive(secret: &Secret) -> Result<Authority> {
        let seed = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), b"raftify CA key");
        let key = key_pair(seed.as_ref())?;

        let mut params = named(format!("raftify secret {}", fingerprint(&key)));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let certificate = params.self_signed(&key).map_err(failure)?.der().to_vec();
        Ok(Authority { issuer: Issuer::new(params, key), certificate })
    }

    /// Issues a certificate with a new key. Only that of a node can accept connections.
    pub fn issue(&self, role: Role) -> Result<Issued> {
        let key = key_pair(&random_bytes()?)?;
        let is_node = role == Role::Node;

        let mut params = named(if is_node { "secret".into() } else { format!("{role} token {}", fingerprint(&key)) });
        params.subject_alt_names.push(SanType::URI(format!("{ROLE_SCHEME}:{role}").try_into().map_err(failure)?));
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        if is_node {
            params.subject_alt_names.push(SanType::DnsName(NODE_NAME.try_into().map_err(failure)?));
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }

        let certificate = params.signed_by(&key, &self.issuer).map_err(failure)?.der().to_vec();
        Ok(Issued { key: key.serialize_der(), certificate, ca: self.certificate.clone() })
    }
}

/// Returns the parameters of a certificate that is valid whatever a clock says.
fn named(common_name: String) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(9999, 12, 31);
    params
}

fn key_pair(seed: &[u8]) -> Result<KeyPair> {
    let der = PrivatePkcs8KeyDer::from([PKCS8_HEADER, seed].concat());
    KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ED25519).map_err(failure)
}

fn fingerprint(key: &KeyPair) -> String {
    let hash = digest::digest(&digest::SHA256, key.public_key_raw());
    HEXLOWER.encode(hash.as_ref()).chars().take(16).collect()
}

fn failure(error: rcgen::Error) -> Error {
    Error::not_done(ErrorCode::Internal, format!("cannot issue a certificate from the secret: {error}"))
}
