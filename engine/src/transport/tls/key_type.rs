//! The types of keys, and which of them rustls supports with ring.

use std::fmt;

use x509_parser::asn1_rs::{Oid, oid};
use x509_parser::num_bigint::BigUint;
use x509_parser::objects::{oid_registry, oid2sn};
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_PKCS1_RSAENCRYPTION,
    OID_SIG_ED25519,
};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

/// Advice that lists the supported key types.
pub const SUPPORTED_KEYS: &str = "keys must be EC P-256 (signed with SHA-256 or SHA-384), EC P-384, Ed25519, or RSA of 2048, 3072 or 4096 bits, \
     and only a CA's may have up to 8192";

const SECP256K1: Oid<'static> = oid!(1.3.132.0.10);
const MIN_RSA_EXPONENT: u32 = 65537;

#[derive(Debug, PartialEq, Eq)]
pub enum KeyType {
    P256,
    P384,
    Ed25519,
    Rsa {
        bits: u64,
        has_small_exponent: bool,
    },
    /// A description of a type that is not supported.
    Other(String),
}

impl KeyType {
    pub fn of_public_key(key: &SubjectPublicKeyInfo<'_>) -> KeyType {
        match (key.parsed(), KeyType::of_algorithm(&key.algorithm)) {
            (Ok(PublicKey::RSA(rsa)), _) => KeyType::rsa(rsa.modulus, rsa.exponent),
            (Ok(PublicKey::EC(point)), KeyType::P256 | KeyType::P384) if matches!(point.data(), [2 | 3, ..]) => {
                KeyType::Other("EC with a compressed point".into())
            }
            (_, named) => named,
        }
    }

    /// The identifier does not have the size of an RSA key, so use [`KeyType::rsa`] for those.
    pub fn of_algorithm(identifier: &AlgorithmIdentifier<'_>) -> KeyType {
        if identifier.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY {
            KeyType::of_curve(identifier.parameters.clone().and_then(|curve| curve.oid().ok()))
        } else if identifier.algorithm == OID_SIG_ED25519 {
            KeyType::Ed25519
        } else if identifier.algorithm == OID_PKCS1_RSAENCRYPTION {
            KeyType::Other("malformed RSA".into())
        } else {
            KeyType::Other(oid_name(&identifier.algorithm))
        }
    }

    pub fn of_curve(curve: Option<Oid<'_>>) -> KeyType {
        match curve {
            Some(curve) if curve == OID_EC_P256 => KeyType::P256,
            Some(curve) if curve == OID_NIST_EC_P384 => KeyType::P384,
            Some(curve) if curve == OID_NIST_EC_P521 => KeyType::Other("EC P-521".into()),
            Some(curve) if curve == SECP256K1 => KeyType::Other("EC secp256k1".into()),
            Some(curve) => KeyType::Other(format!("EC {}", oid_name(&curve))),
            None => KeyType::Other("EC without a named curve".into()),
        }
    }

    pub fn rsa(modulus: &[u8], exponent: &[u8]) -> KeyType {
        KeyType::Rsa {
            bits: BigUint::from_bytes_be(modulus).bits(),
            has_small_exponent: BigUint::from_bytes_be(exponent) < MIN_RSA_EXPONENT.into(),
        }
    }

    /// Whether a node or client can have such a key.
    pub fn can_sign(&self) -> bool {
        match self {
            // A modulus can be one bit shorter than its two factors together.
            KeyType::Rsa { bits, has_small_exponent } => {
                matches!(bits.next_multiple_of(2), 2048 | 3072 | 4096) && !has_small_exponent
            }
            other => other.can_verify(),
        }
    }

    /// Whether a CA can have such a key.
    pub fn can_verify(&self) -> bool {
        match self {
            KeyType::P256 | KeyType::P384 | KeyType::Ed25519 => true,
            KeyType::Rsa { bits, .. } => (2048..=8192).contains(&bits.next_multiple_of(8)),
            KeyType::Other(_) => false,
        }
    }
}

impl fmt::Display for KeyType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyType::P256 => f.write_str("EC P-256"),
            KeyType::P384 => f.write_str("EC P-384"),
            KeyType::Ed25519 => f.write_str("Ed25519"),
            KeyType::Rsa { bits, has_small_exponent: false } => write!(f, "RSA of {bits} bits"),
            KeyType::Rsa { bits, .. } => write!(f, "RSA of {bits} bits with an exponent below {MIN_RSA_EXPONENT}"),
            KeyType::Other(description) => f.write_str(description),
        }
    }
}

/// Returns the name of an algorithm or extension, or else its numbers.
pub fn oid_name(oid: &Oid<'_>) -> String {
    oid2sn(oid, oid_registry()).map_or_else(|_| super::roles::shortened(&oid.to_id_string()), str::to_owned)
}
