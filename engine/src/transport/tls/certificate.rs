//! The fields of a certificate, for messages and expiry times. Nothing here decides whether it is accepted.

use std::net::IpAddr;

use tokio_rustls::rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use webpki::RawPublicKeyEntity;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Name;

use super::key_type::KeyType;
use super::roles::shortened;

pub struct Certificate<'a> {
    pub der: &'a CertificateDer<'a>,
    /// The position in its file, from 1.
    pub number: usize,
    pub fields: X509Certificate<'a>,
}

impl<'a> Certificate<'a> {
    pub fn parse(der: &'a CertificateDer<'a>) -> Option<Certificate<'a>> {
        let (_, fields) = parse_x509_certificate(der).ok()?;
        Some(Certificate { der, number: 1, fields })
    }

    /// Skips the certificates that cannot be parsed.
    pub fn parse_all(file: &'a [CertificateDer<'a>]) -> Vec<Certificate<'a>> {
        (1..).zip(file).filter_map(|(number, der)| Some(Certificate { number, ..Certificate::parse(der)? })).collect()
    }

    /// Returns the subject for a message, or else the serial number.
    pub fn name(&self) -> String {
        if self.fields.subject().iter_attributes().next().is_none() {
            return format!("serial {}", shortened(&self.fields.raw_serial_as_string()));
        }
        quoted(self.fields.subject())
    }

    pub fn is_ca(&self) -> bool {
        self.fields.is_ca()
    }

    pub fn key_type(&self) -> KeyType {
        KeyType::of_public_key(self.fields.public_key())
    }

    pub fn alternative_names(&self) -> &[GeneralName<'a>] {
        let extension = self.fields.subject_alternative_name().ok().flatten();
        extension.map_or(&[], |names| &names.value.general_names)
    }

    pub fn names_as_issuer(&self, other: &Certificate<'_>) -> bool {
        self.fields.issuer().as_raw() == other.fields.subject().as_raw()
    }

    /// Whether the signature is valid for the key of `issuer`, with one of `algorithms`.
    pub fn is_signed_by(&self, issuer: &Certificate<'_>, algorithms: &[&dyn SignatureVerificationAlgorithm]) -> bool {
        let key = SubjectPublicKeyInfoDer::from(issuer.fields.public_key().raw);
        let Ok(key) = RawPublicKeyEntity::try_from(&key) else { return false };
        let (signed, signature) = (self.fields.tbs_certificate.as_ref(), &self.fields.signature_value.data);
        algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, signed, signature).is_ok())
    }
}

/// Formats a name from a certificate, which anyone may have written, so that it is safe in a log.
pub fn quoted(name: &X509Name<'_>) -> String {
    format!("{:?}", shortened(&name.to_string()))
}

/// Formats a name as openssl's options do, such as `DNS:a.example`. Returns `None` for the rare kinds.
pub fn openssl_form(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(host) => Some(format!("DNS:{host}")),
        GeneralName::RFC822Name(address) => Some(format!("email:{address}")),
        GeneralName::URI(uri) => Some(format!("URI:{uri}")),
        GeneralName::IPAddress(bytes) => match ip_address(bytes) {
            Some(address) => Some(format!("IP:{address}")),
            // A name constraint has an address and a mask.
            None => {
                let (address, mask) = bytes.split_at(bytes.len() / 2);
                Some(format!("IP:{}/{}", ip_address(address)?, ip_address(mask)?))
            }
        },
        _ => None,
    }
}

pub fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
