//! The fields of a certificate, for messages and expiry times. Nothing here decides whether it is accepted.

use std::net::IpAddr;

use tokio_rustls::rustls::pki_types::{
    CertificateDer, DnsName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
};
use webpki::RawPublicKeyEntity;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use super::key_type::KeyType;
use super::roles::shortened;
use super::subject::quoted;

/// The certificates that one side presents.
pub struct Chain<'a> {
    /// The certificates that can be parsed, starting with the leaf unless it is malformed.
    pub certificates: Vec<Certificate<'a>>,
    /// The position of the first one that cannot be parsed.
    pub malformed: Option<usize>,
}

impl<'a> Chain<'a> {
    /// The first of `ders` is the leaf, which has moved there from the position `leaf_number` of its file.
    pub fn parse(ders: &'a [CertificateDer<'a>], leaf_number: usize) -> Chain<'a> {
        let numbers = [leaf_number].into_iter().chain((1..).filter(|number| *number != leaf_number));
        let mut chain = Chain { certificates: Vec::new(), malformed: None };
        for (number, der) in numbers.zip(ders) {
            match Certificate::parse(der) {
                Some(one) => chain.certificates.push(Certificate { number, is_leaf: number == leaf_number, ..one }),
                None => chain.malformed = chain.malformed.or(Some(number)),
            }
        }
        chain
    }

    pub fn leaf(&self) -> Option<&Certificate<'a>> {
        self.certificates.first().filter(|first| first.is_leaf)
    }
}

pub struct Certificate<'a> {
    pub der: &'a CertificateDer<'a>,
    /// The position in its file, from 1.
    pub number: usize,
    pub is_leaf: bool,
    pub fields: X509Certificate<'a>,
}

impl<'a> Certificate<'a> {
    pub fn parse(der: &'a CertificateDer<'a>) -> Option<Certificate<'a>> {
        let (_, fields) = parse_x509_certificate(der).ok()?;
        Some(Certificate { der, number: 1, is_leaf: false, fields })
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

    /// Returns the name, with the position unless this is the leaf.
    pub fn name_in_chain(&self) -> String {
        if self.is_leaf {
            return self.name();
        }
        format!("{} (certificate {} of the chain)", self.name(), self.number)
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

    /// Returns the DNS names that no host can match.
    pub fn invalid_dns_names(&self) -> impl Iterator<Item = &'a str> + '_ {
        self.alternative_names().iter().filter_map(|name| match name {
            GeneralName::DNSName(text) if !is_valid_dns_name(text) => Some(*text),
            _ => None,
        })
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

/// Whether rustls compares this name from a certificate with a host. A wildcard needs two more labels.
pub fn is_valid_dns_name(name: &str) -> bool {
    let host = name.strip_prefix("*.").filter(|domain| domain.contains('.')).unwrap_or(name);
    DnsName::try_from(host).is_ok() && !host.ends_with('.')
}

pub fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
