//! The commands that error messages recommend. They are made only from this side's own files, never from what a peer
//! has sent.

use std::collections::HashSet;
use std::net::IpAddr;
use std::path::Path;

use tokio_rustls::rustls::pki_types::ServerName;
use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::extensions::GeneralName;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::parse_x509_certificate;

use super::certificate::{Certificate, is_valid_dns_name, openssl_form};
use super::key::der_members;
use super::names::host_entry;
use super::pem;
use super::subject::value_of;

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout new-key.pem";
/// The PEM labels of certificates that OpenSSL reads, and rustls skips.
const TRUSTED_LABEL: &str = "TRUSTED CERTIFICATE";
const LEGACY_LABEL: &str = "X509 CERTIFICATE";
/// How the formats JKS and JCEKS start.
const JAVA_MAGICS: [[u8; 4]; 2] = [[0xfe, 0xed, 0xfe, 0xed], [0xce; 4]];

/// What a setting's file should contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    Chain,
    Cas,
    Key,
}

impl Content {
    /// The file that a conversion writes. One keystore may have to be converted for all three settings.
    fn new_file(self) -> &'static str {
        match self {
            Content::Chain => "new.pem",
            Content::Cas => "new-ca.pem",
            Content::Key => "new-key.pem",
        }
    }
}

/// Returns a command that requests a replacement for `leaf`, for the key in `key` or else a new one. The request keeps
/// the subject and the names, since a certificate that loses its role gains all rights. `host` is `None` for a client.
pub fn request(leaf: &Certificate<'_>, key: Option<&Path>, host: Option<&ServerName<'_>>) -> Option<String> {
    let mut names: Vec<String> = leaf.alternative_names().iter().filter_map(corrected).collect();
    names.extend(host.map(host_entry));
    let mut seen = HashSet::new();
    names.retain(|name| seen.insert(name.clone()));
    if names.iter().any(|name| name.contains([',', '$', '#', '"', '\'', '\\'])) {
        return None; // openssl would read these as syntax
    }

    let key = key.map_or(NEW_KEY.into(), |path| format!("-key {}", shell_path(path)));
    let usage = if host.is_some() { "serverAuth,clientAuth" } else { "clientAuth" };
    let mut command = format!("openssl req -new {key} -utf8 -subj {}", shell_word(&subject(leaf)));
    if !names.is_empty() {
        command += &format!(" -addext {}", shell_word(&format!("subjectAltName={}", names.join(","))));
    }
    command += &format!(" -addext extendedKeyUsage={usage} -out new.csr");
    (!command.contains(is_unprintable)).then_some(command)
}

/// Whether a character can break a line, or change how a terminal shows the others.
fn is_unprintable(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns `None` for a name that cannot be kept.
fn corrected(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(text) if text.parse::<IpAddr>().is_ok() => Some(format!("IP:{text}")),
        GeneralName::DNSName(text) => {
            let host = text.trim().trim_end_matches('.');
            is_valid_dns_name(host).then(|| format!("DNS:{host}"))
        }
        other => openssl_form(other),
    }
}

fn subject(leaf: &Certificate<'_>) -> String {
    let attributes = leaf.fields.subject().iter_attributes().map(|attribute| {
        let kind = match oid2abbrev(attribute.attr_type(), oid_registry()) {
            Ok(short @ ("CN" | "C" | "L" | "ST" | "O" | "OU" | "DC")) => short.to_owned(),
            _ => attribute.attr_type().to_id_string(),
        };
        let value = value_of(attribute).replace('\\', "\\\\").replace('/', "\\/").replace('+', "\\+");
        format!("{kind}={value}")
    });
    format!("/{}", attributes.collect::<Vec<_>>().join("/"))
}

pub fn decrypt_key(path: &Path) -> String {
    format!("openssl pkey -in {} -out new-key.pem", shell_path(path))
}

/// Says what a file without the `wanted` PEM sections is, and how to convert it.
pub fn conversion(path: &Path, bytes: &[u8], wanted: Content) -> Option<String> {
    let (file, out) = (shell_path(path), wanted.new_file());
    let text = pem::normalized(bytes);
    let has_label = |label: &str| pem::has_section(&text, label);
    let from_pkcs12 = |file: &str| match wanted {
        Content::Chain => format!("openssl pkcs12 -in {file} -nokeys -out {out}"),
        Content::Cas => format!("openssl pkcs12 -in {file} -nokeys -cacerts -out {out}"),
        Content::Key => format!("openssl pkcs12 -in {file} -nocerts -nodes -out {out}"),
    };

    let (format, command) = match (wanted, der_outline(bytes).as_slice()) {
        _ if JAVA_MAGICS.iter().any(|magic| bytes.starts_with(magic)) => {
            // keytool adds to a file that exists, so each setting has its own.
            let store = out.replace(".pem", ".p12");
            let export = format!("keytool -importkeystore -srckeystore {file} -destkeystore {store}");
            ("a Java keystore", format!("{export} && {}", from_pkcs12(&store)))
        }
        (_, [Tag::Integer, Tag::Sequence] | [Tag::Integer, Tag::Sequence, Tag::Sequence]) => {
            ("a PKCS#12 keystore", from_pkcs12(&file))
        }
        (Content::Key, [Tag::Integer, ..] | [Tag::Sequence, Tag::OctetString]) => {
            ("a key in DER format", format!("openssl pkey -inform DER -in {file} -out {out}"))
        }
        (Content::Key, _) => return None,
        _ if is_pkcs7(bytes) => {
            ("a PKCS#7 bundle", format!("openssl pkcs7 -inform DER -in {file} -print_certs -out {out}"))
        }
        _ if has_label("PKCS7") => return Some(pkcs7_conversion(path, wanted)),
        _ if has_label(TRUSTED_LABEL) => ("a certificate with OpenSSL's trust settings", relabelling(path, wanted)),
        _ if has_label(LEGACY_LABEL) => ("labelled X509 CERTIFICATE", relabelling(path, wanted)),
        _ if has_label("CERTIFICATE REQUEST") || has_label("NEW CERTIFICATE REQUEST") => {
            return Some("it is a certificate request; have your CA sign it, and use the result".into());
        }
        _ if parse_x509_certificate(bytes).is_ok() => {
            ("a certificate in DER format", format!("openssl x509 -inform DER -in {file} -out {out}"))
        }
        _ => return None,
    };
    Some(format!("it is {format}; convert it with `{command}`"))
}

/// Says which certificates of a file are skipped because of their label, and how to convert them. Skipping is no error,
/// because the others may suffice. Reading them would ignore their trust settings, which can mark a CA as distrusted.
pub fn skipped_sections(path: &Path, bytes: &[u8], wanted: Content) -> Option<String> {
    let text = pem::normalized(bytes);
    let label = [TRUSTED_LABEL, LEGACY_LABEL].into_iter().find(|label| pem::has_section(&text, label))?;
    Some(format!(
        "the {label} sections of {} are not read, so if you need them, convert the file with `{}`",
        path.display(),
        relabelling(path, wanted)
    ))
}

/// Returns a command that writes all certificates of a file as plain ones. `openssl x509` would convert only the first.
fn relabelling(path: &Path, wanted: Content) -> String {
    let (file, out) = (shell_path(path), wanted.new_file());
    format!("openssl crl2pkcs7 -nocrl -certfile {file} | openssl pkcs7 -print_certs -out {out}")
}

pub fn is_pkcs7(der: &[u8]) -> bool {
    matches!(der_outline(der).as_slice(), [Tag::Oid, _])
}

/// Says how to convert a PKCS#7 bundle in PEM format.
pub fn pkcs7_conversion(path: &Path, wanted: Content) -> String {
    let command = format!("openssl pkcs7 -in {} -print_certs -out {}", shell_path(path), wanted.new_file());
    format!("it is a PKCS#7 bundle; convert it with `{command}`")
}

/// Returns the types of the members of a DER sequence, which tell the common formats apart.
fn der_outline(bytes: &[u8]) -> Vec<Tag> {
    der_members(bytes).unwrap_or_default().iter().map(Any::tag).collect()
}

fn shell_path(path: &Path) -> String {
    shell_word(&path.to_string_lossy())
}

fn shell_word(text: &str) -> String {
    if text.chars().all(|letter| letter.is_ascii_alphanumeric() || "/._-=:,@".contains(letter)) {
        return text.into();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
