//! Reads the name and the role from a certificate (S32, roles).

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use super::certificate::{Certificate, ip_address};
use super::roles::{ROLE_SCHEME, Role, Roles, resembles_role, shortened};

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The first that the certificate has of: a common name, a subject alternative name, a subject, a serial number.
    pub name: String,
    /// The role that the certificate grants, or the reason why it grants nothing. The reason completes the phrase
    /// "the certificate".
    pub role: Result<Role, String>,
    pub proof: Proof,
}

/// What the owner has presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    Certificate,
    /// A certificate without a role that no node could use, presented to a node whose own has a role.
    ClientCertificateWithoutRole,
    /// A certificate that was issued from a secret.
    Token,
}

impl Identity {
    /// Reads the first certificate of a chain.
    pub fn of(chain: Option<&[CertificateDer<'_>]>, roles: &Roles) -> Identity {
        let Some(Ok((_, certificate))) = chain.and_then(<[_]>::first).map(|leaf| parse_x509_certificate(leaf)) else {
            let role = Err("cannot be parsed; issue a new one".into());
            return Identity { name: "unknown".into(), role, proof: Proof::Certificate };
        };
        let name = shortened(&name_of(&certificate));
        let role = match certificate.subject_alternative_name() {
            Ok(names) => roles.of(&uris(names.map_or(&[], |names| &names.value.general_names))),
            Err(_) => Err("has malformed subject alternative names; issue a new one".into()),
        };
        if role == Ok(None) && roles.node_has_role && !may_serve(&certificate) {
            return Identity { name, role: Ok(Role::Client), proof: Proof::ClientCertificateWithoutRole };
        }
        let proof = if roles.are_tokens { Proof::Token } else { Proof::Certificate };
        Identity { name, role: role.map(|role| role.unwrap_or(Role::Node)), proof }
    }

    /// Checks that the owner may act as a member. The error completes the phrase "the certificate".
    pub fn check_node(&self) -> Result<(), String> {
        match self.role.clone()? {
            Role::Node => Ok(()),
            role => Err(format!("has the role {role}, but a node needs one with {ROLE_SCHEME}:node")),
        }
    }
}

/// Whether the first certificate of a chain names a role.
pub fn has_role(chain: &[CertificateDer<'_>]) -> bool {
    let leaf = chain.first().and_then(Certificate::parse);
    leaf.is_some_and(|leaf| matches!(Roles::default().of(&uris(leaf.alternative_names())), Ok(Some(_))))
}

/// A certificate that lists no extended key usage has them all.
fn may_serve(certificate: &X509Certificate<'_>) -> bool {
    certificate.extended_key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth))
}

fn name_of(certificate: &X509Certificate<'_>) -> String {
    let subject = certificate.subject();
    let common_names = subject.iter_common_name().filter_map(|name| name.as_str().ok().map(str::to_owned));
    let extension = certificate.subject_alternative_name().ok().flatten();
    let alternatives = extension.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
        GeneralName::URI(uri) if resembles_role(&uri.to_ascii_lowercase()) => None,
        GeneralName::DNSName(text) | GeneralName::RFC822Name(text) | GeneralName::URI(text) => Some((*text).to_owned()),
        GeneralName::IPAddress(bytes) => ip_address(bytes).map(|address| address.to_string()),
        _ => None,
    });
    let mut names = common_names.chain(alternatives).chain([subject.to_string()]);
    names
        .find(|name| !name.trim().is_empty())
        .unwrap_or_else(|| format!("serial {}", certificate.raw_serial_as_string()))
}

fn uris<'a>(names: &[GeneralName<'a>]) -> Vec<&'a str> {
    names.iter().filter_map(|name| if let GeneralName::URI(uri) = name { Some(*uri) } else { None }).collect()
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
            assert_eq!(Identity::of(Some(&chain), &Roles::default()).name, expected);
        }
    }

    #[test]
    fn a_certificate_without_a_role_is_a_client_if_the_node_has_a_role_and_it_could_not_be_a_node() {
        use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        let cases = [
            (true, vec![ClientAuth], Role::Client),
            (true, vec![ClientAuth, ServerAuth], Role::Node),
            (true, vec![], Role::Node),
            (false, vec![ClientAuth], Role::Node),
        ];
        for (node_has_role, usages, expected) in cases {
            let mut roles = Roles::default();
            roles.node_has_role = node_has_role;
            let pair = Ca::new("ours").issue(|p| p.extended_key_usages = usages);
            let chain = [CertificateDer::from_pem_slice(pair.cert.as_bytes()).unwrap()];
            assert!(!has_role(&chain));
            assert_eq!(Identity::of(Some(&chain), &roles).role, Ok(expected));
        }
    }

    #[test]
    fn an_unreadable_certificate_grants_nothing() {
        assert!(Identity::of(Some(&[CertificateDer::from(vec![1, 2, 3])]), &Roles::default()).role.is_err());
    }
}
