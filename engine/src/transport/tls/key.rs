//! Loads a private key, and finds its certificate in the chain.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::ring::sign::any_supported_type;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey};
use x509_parser::asn1_rs::{
    Any, BitString, Class, FromBer, FromDer, Header, Length, OctetString, Oid, Sequence, Tag, ToDer,
};
use x509_parser::oid_registry::{OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION};
use x509_parser::x509::AlgorithmIdentifier;

use super::certificate::Certificate;
use super::key_type::KeyType;

pub struct Key {
    der: PrivateKeyDer<'static>,
    /// `None` if ring does not accept the key as it is.
    signer: Option<Arc<dyn SigningKey>>,
}

impl Key {
    pub fn new(der: PrivateKeyDer<'static>) -> Key {
        Key { signer: any_supported_type(&der).ok(), der }
    }

    /// Returns the key with `chain`, in which the key's certificate has moved to the front, and that certificate's
    /// former position, from 1. Tools write chains in either order, and TLS fixes only the first position.
    pub fn certified(&self, chain: &[CertificateDer<'static>]) -> Option<(CertifiedKey, usize)> {
        chain.iter().enumerate().find_map(|(position, leaf)| {
            if position > 0 && Certificate::parse(leaf)?.is_ca() {
                return None;
            }
            let signer = self.signer_for(leaf)?;
            let mut chain = chain.to_vec();
            chain.get_mut(..=position)?.rotate_right(1);
            Some((CertifiedKey::new(chain, signer), position + 1))
        })
    }

    /// Returns the signer if this is the key of `certificate`.
    pub fn signer_for(&self, certificate: &CertificateDer<'static>) -> Option<Arc<dyn SigningKey>> {
        let signer = self.signer.clone().or_else(|| any_supported_type(&self.with_public_key_of(certificate)?).ok())?;
        CertifiedKey::new(vec![certificate.clone()], Arc::clone(&signer)).keys_match().ok()?;
        Some(signer)
    }

    /// Whether the key would work with the right certificate.
    pub fn is_usable(&self) -> bool {
        self.signer.is_some() || (self.ec_private_number().is_some() && self.kind().is_some_and(|kind| kind.can_sign()))
    }

    /// Returns `None` if the key is damaged.
    pub fn kind(&self) -> Option<KeyType> {
        let members = der_members(self.der.secret_der())?;
        match (&self.der, members.as_slice()) {
            (PrivateKeyDer::Pkcs1(_), _) => rsa_type(&members),
            (PrivateKeyDer::Sec1(_), [_, _, curve, ..]) => {
                Some(KeyType::of_curve(Oid::from_der(curve.data).ok().map(|(_, curve)| curve)))
            }
            (PrivateKeyDer::Pkcs8(_), [_, algorithm, key, ..]) => match identifier(algorithm)? {
                rsa if rsa.algorithm == OID_PKCS1_RSAENCRYPTION => rsa_type(&der_members(key.data)?),
                other => Some(KeyType::of_algorithm(&other)),
            },
            _ => None,
        }
    }

    /// An EC key's file may omit the public key, as Java's do, but ring needs it. So this takes it from the
    /// certificate. ring then derives the public key itself, and rejects the result if the two differ.
    fn with_public_key_of(&self, certificate: &CertificateDer<'_>) -> Option<PrivateKeyDer<'static>> {
        let certificate = Certificate::parse(certificate)?;
        let point = &certificate.fields.public_key().subject_public_key.data;

        // Some libraries write the number with more or fewer leading zeros than its curve's size requires.
        let digits: Vec<u8> = self.ec_private_number()?.iter().copied().skip_while(|byte| *byte == 0).collect();
        let padding = vec![0; (point.len() / 2).checked_sub(digits.len())?];
        let number = [padding, digits].concat();

        // ECPrivateKey of RFC 5915: the version, the private key, and [1] with the public key.
        let public_key = BitString::new(0, point).to_der_vec().ok()?;
        let tag = Header::new(Class::ContextSpecific, true, Tag(1), Length::Definite(public_key.len()));
        let members = [
            1u8.to_der_vec().ok()?,
            OctetString::new(&number).to_der_vec().ok()?,
            Any::new(tag, &public_key).to_der_vec().ok()?,
        ];
        Some(PrivateKeyDer::Sec1(Sequence::new(members.concat().into()).to_der_vec().ok()?.into()))
    }

    fn ec_private_number(&self) -> Option<&[u8]> {
        let outer = der_members(self.der.secret_der())?;
        let members = match (&self.der, outer.as_slice()) {
            (PrivateKeyDer::Sec1(_), _) => outer,
            (PrivateKeyDer::Pkcs8(_), [_, algorithm, key, ..])
                if identifier(algorithm)?.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY =>
            {
                der_members(key.data)?
            }
            _ => return None,
        };
        members.get(1).map(|number| number.data)
    }
}

fn identifier<'a>(sequence: &Any<'a>) -> Option<AlgorithmIdentifier<'a>> {
    let (rest, algorithm) = Oid::from_der(sequence.data).ok()?;
    Some(AlgorithmIdentifier::new(algorithm, Any::from_der(rest).ok().map(|(_, parameters)| parameters)))
}

fn rsa_type(members: &[Any<'_>]) -> Option<KeyType> {
    let [_, modulus, exponent, ..] = members else { return None };
    Some(KeyType::rsa(modulus.data, exponent.data))
}

/// Parses the members of a sequence in DER, or in the looser BER that some keystores use.
pub fn der_members(bytes: &[u8]) -> Option<Vec<Any<'_>>> {
    let (_, sequence) = Any::from_ber(bytes).ok().filter(|(_, value)| value.tag() == Tag::Sequence)?;
    let (mut rest, mut members) = (sequence.data, Vec::new());
    while !rest.is_empty() {
        let (after, member) = Any::from_ber(rest).ok()?;
        members.push(member);
        rest = after;
    }
    Some(members)
}
