//! Formats the names of subjects and issuers, which anyone may have written.
//!
//! x509-parser's own formatting fails on Latin-1.

use x509_parser::asn1_rs::Tag;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// The characters that are shown from each end of a long name. The common name can be at either one.
const SHOWN_AT_EACH_END: usize = 80;

/// Formats a name so that it is safe in a log.
pub fn quoted(name: &X509Name<'_>) -> String {
    let letters: Vec<char> = full_text(name).chars().collect();
    let shown: String = match letters.as_slice() {
        short if short.len() <= 2 * SHOWN_AT_EACH_END => short.iter().collect(),
        long => {
            let start = long.iter().take(SHOWN_AT_EACH_END);
            let end = long.iter().skip(long.len() - SHOWN_AT_EACH_END);
            start.chain(&['.'; 3]).chain(end).collect()
        }
    };
    format!("{shown:?}")
}

/// Whether one of `others` differs from `name` at most in case or encoding.
pub fn has_lookalike<'a>(name: &X509Name<'_>, mut others: impl Iterator<Item = &'a X509Name<'a>>) -> bool {
    let text = full_text(name).to_lowercase();
    others.any(|other| full_text(other).to_lowercase() == text)
}

fn full_text(name: &X509Name<'_>) -> String {
    let attributes = name.iter_attributes().map(|attribute| {
        let kind = attribute.attr_type();
        let kind = oid2abbrev(kind, oid_registry()).map_or_else(|_| kind.to_id_string(), str::to_owned);
        format!("{kind}={}", value_of(attribute))
    });
    attributes.collect::<Vec<_>>().join(", ")
}

/// Decodes a value. Windows writes UTF-16, and old versions of OpenSSL wrote Latin-1.
pub fn value_of(attribute: &AttributeTypeAndValue<'_>) -> String {
    let bytes = attribute.attr_value().data;
    if attribute.attr_value().tag() == Tag::BmpString {
        let units = bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes);
        return String::from_utf16_lossy(&units.collect::<Vec<_>>());
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => bytes.iter().copied().map(char::from).collect(),
    }
}
