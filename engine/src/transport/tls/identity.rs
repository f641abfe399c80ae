//! Reads the name and the role from a certificate (S32, roles).

use std::fmt;
use std::net::IpAddr;

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

/// The scheme of the subject alternative name that carries a role, as in `raftify-role:admin`.
pub const ROLE_SCHEME: &str = "raftify-role";
/// The longest text from a certificate that is shown in a message, in characters.
const MAX_SHOWN: usize = 128;

/// Each role has all rights of the roles before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    ReadOnly,
    Client,
    Admin,
    Node,
}

impl Role {
    pub const ALL: [Role; 4] = [Role::ReadOnly, Role::Client, Role::Admin, Role::Node];

    pub fn name(self) -> &'static str {
        match self {
            Role::ReadOnly => "read-only",
            Role::Client => "client",
            Role::Admin => "admin",
            Role::Node => "node",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The first that the certificate has of: a common name, a subject alternative name, a subject, a serial number.
    pub name: String,
    /// The role that the certificate grants, or the reason why it grants nothing. The reason completes the phrase
    /// "the certificate".
    pub role: Result<Role, String>,
}

impl Identity {
    /// Reads the first certificate of a chain. One without a role has all rights, unless `require_role` is set.
    pub fn of(chain: Option<&[CertificateDer<'_>]>, require_role: bool) -> Identity {
        let Some(Ok((_, certificate))) = chain.and_then(<[_]>::first).map(|leaf| parse_x509_certificate(leaf)) else {
            return Identity { name: "unknown".into(), role: Err("cannot be parsed; issue a new one".into()) };
        };
        let name = shortened(&name_of(&certificate));
        let role = match certificate.subject_alternative_name() {
            Ok(names) => role_in(names.map_or(&[], |names| &names.value.general_names), require_role),
            Err(_) => Err("has malformed subject alternative names; issue a new one".into()),
        };
        Identity { name, role }
    }

    /// Checks that the owner may act as a member. The error completes the phrase "the certificate".
    pub fn check_node(&self) -> Result<(), String> {
        match self.role.clone()? {
            Role::Node => Ok(()),
            role => Err(format!("has the role {role}, but a node needs one with {ROLE_SCHEME}:node")),
        }
    }
}

fn name_of(certificate: &X509Certificate<'_>) -> String {
    let subject = certificate.subject();
    let common_names = subject.iter_common_name().filter_map(|name| name.as_str().ok().map(str::to_owned));
    let extension = certificate.subject_alternative_name().ok().flatten();
    let alternatives = extension.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
        GeneralName::URI(uri) if resembles_role(&uri.to_ascii_lowercase()) => None,
        GeneralName::DNSName(text) | GeneralName::RFC822Name(text) | GeneralName::URI(text) => Some((*text).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    });
    let mut names = common_names.chain(alternatives).chain([subject.to_string()]);
    names
        .find(|name| !name.trim().is_empty())
        .unwrap_or_else(|| format!("serial {}", certificate.raw_serial_as_string()))
}

/// A misspelt role must not count as a missing one, which has all rights. So any URI that resembles a role has to be
/// a valid one.
fn role_in(names: &[GeneralName<'_>], require_role: bool) -> Result<Role, String> {
    let mut uris = names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some(uri.trim().to_ascii_lowercase()).filter(|uri| resembles_role(uri)),
        _ => None,
    });
    let fix = || format!("issue one with exactly one URI such as {ROLE_SCHEME}:client (or node, admin, read-only)");
    match (uris.next(), uris.next()) {
        (None, _) if require_role => Err(format!("has no role, and tls_require_role is set; {}", fix())),
        (None, _) => Ok(Role::Node),
        (Some(_), Some(_)) => Err(format!("has several roles; {}", fix())),
        (Some(uri), None) => {
            let role = Role::ALL.into_iter().find(|role| uri == format!("{ROLE_SCHEME}:{role}"));
            role.ok_or_else(|| format!("has the unknown role {:?}; {}", shortened(&uri), fix()))
        }
    }
}

fn resembles_role(uri: &str) -> bool {
    let letters: String = uri.chars().filter(char::is_ascii_alphabetic).collect();
    letters.strip_prefix("urn").unwrap_or(&letters).starts_with("raftifyrole")
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_SHOWN).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{DistinguishedName, DnType, SanType};
    use tokio_rustls::rustls::pki_types::pem::PemObject;

    use super::super::test_ca::Ca;
    use super::*;

    #[test]
    fn every_certificate_has_a_name() {
        let uri = |text: &str| SanType::URI(text.try_into().unwrap());
        let dns = || SanType::DnsName("a.example".try_into().unwrap());
        let role = || uri("Raftify-Role:admin");
        let cases = [
            (Some((DnType::CommonName, "web")), vec![dns()], "web"),
            (Some((DnType::CommonName, " ")), vec![dns()], "a.example"),
            (Some((DnType::OrganizationName, "Shop")), vec![dns()], "a.example"),
            (Some((DnType::OrganizationName, "Shop")), vec![role()], "O=Shop"),
            (None, vec![role(), uri("spiffe://shop/web")], "spiffe://shop/web"),
            (None, vec![SanType::Rfc822Name("ann@a.example".try_into().unwrap())], "ann@a.example"),
            (None, vec![SanType::IpAddress("::1".parse().unwrap())], "::1"),
            (None, vec![role()], "serial 12:34"),
        ];
        for (subject, names, expected) in cases {
            let pair = Ca::new("ours").issue(|p| {
                p.distinguished_name = DistinguishedName::new();
                subject.into_iter().for_each(|(kind, text)| p.distinguished_name.push(kind, text));
                (p.subject_alt_names, p.serial_number) = (names, Some(vec![0x12, 0x34].into()));
            });
            let chain = [CertificateDer::from_pem_slice(pair.cert.as_bytes()).unwrap()];
            assert_eq!(Identity::of(Some(&chain), false).name, expected);
        }
    }

    fn role(uris: &[&str], require_role: bool) -> Result<Role, String> {
        role_in(&uris.iter().map(|uri| GeneralName::URI(uri)).collect::<Vec<_>>(), require_role)
    }

    #[test]
    fn a_role_is_read_in_any_case_and_among_other_names() {
        assert_eq!(role(&["spiffe://shop/web", "Raftify-Role:READ-ONLY"], true), Ok(Role::ReadOnly));
        assert_eq!(role(&["spiffe://shop/raftify-role"], false), Ok(Role::Node));
        assert!(role(&["spiffe://shop/web"], true).unwrap_err().contains("has no role"));
    }

    #[test]
    fn a_misspelt_role_grants_nothing() {
        let misspelt = ["raftify-role:readonly", "raftify_role:client", "raftify://role/client", "urn:raftify:role:x"];
        for uri in misspelt {
            assert!(role(&[uri], false).unwrap_err().contains("unknown role"), "{uri}");
        }
        assert!(role(&["raftify-role:client", "raftify-role:admin"], false).unwrap_err().contains("several roles"));
        assert!(Identity::of(Some(&[CertificateDer::from(vec![1, 2, 3])]), false).role.is_err());
    }
}
