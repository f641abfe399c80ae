//! Explains why a certificate's names were rejected: they lack the host, or a CA's name constraints apply.

use std::mem::discriminant;
use std::net::IpAddr;

use tokio_rustls::rustls::pki_types::ServerName;
use webpki::{EndEntityCert, Error};
use x509_parser::extensions::{GeneralName, GeneralSubtree};

use super::certificate::{Certificate, ip_address, is_valid_dns_name, openssl_form};
use super::fault::{Cure, Fault, listed};

/// Formats a host as openssl's options do.
pub fn host_entry(host: &ServerName<'_>) -> String {
    let kind = if matches!(host, ServerName::IpAddress(_)) { "IP" } else { "DNS" };
    format!("{kind}:{}", host.to_str().trim_end_matches('.'))
}

/// Returns the fault of a certificate that is not valid for `host`.
pub fn host_fault(leaf: &Certificate<'_>, host: &ServerName<'_>) -> Option<Fault> {
    EndEntityCert::try_from(leaf.der).ok()?.verify_is_valid_for_subject_name(host).err()?;

    let usable = leaf.alternative_names().iter().filter_map(|name| match name {
        GeneralName::DNSName(text) if is_valid_dns_name(text) => Some((*text).to_owned()),
        GeneralName::IPAddress(bytes) => ip_address(bytes).map(|address| address.to_string()),
        _ => None,
    });
    let valid: Vec<_> = usable.collect();
    let ignored: Vec<_> = leaf.invalid_dns_names().collect();

    let (name, expected, entry) = (leaf.name(), host.to_str(), host_entry(host));
    let is_host = |text: &&str| text.parse::<IpAddr>().is_ok_and(|address| ServerName::from(address) == *host);
    if ignored.iter().any(is_host) {
        let problem = format!(
            "lists {expected} as a DNS name, which never matches an IP address: the subjectAltName of {name} has \
             DNS:{expected}"
        );
        return Some(Fault::new(Cure::Reissue, problem, format_args!("issue it again with {entry}")));
    }

    let domain = expected.trim_end_matches('.').split_once('.').map(|(_, domain)| domain);
    let is_its_wildcard =
        |text: &&&str| text.strip_prefix("*.").zip(domain).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b));
    if let Some(wildcard) = ignored.iter().find(is_its_wildcard) {
        let problem = format!(
            "has a wildcard that does not match {expected}, because at least two labels must follow the asterisk: the \
             subjectAltName of {name} has DNS:{wildcard}"
        );
        let advice =
            format!("issue it again with {entry}, or use longer host names, such as those under {wildcard}.example");
        return Some(Fault::new(Cure::Reissue, problem, advice));
    }

    let mut field = format!("the subjectAltName of {name} lacks {entry}");
    if !ignored.is_empty() {
        let entries = listed(ignored.iter().map(|text| format!("DNS:{text}")));
        field += &format!(", and has entries that are not valid host names ({entries})");
    }
    Some(if valid.is_empty() && ignored.iter().any(|text| text.contains('*')) {
        let problem = format!(
            "has a wildcard that matches no host, because it must be a whole first label that two more follow: {field}"
        );
        Fault::new(Cure::Reissue, problem, format_args!("issue one for {expected}"))
    } else if valid.is_empty() {
        let problem =
            format!("has no host among its subject alternative names, and the common name does not count: {field}");
        Fault::new(Cure::Reissue, problem, format_args!("issue one for {expected}"))
    } else {
        let problem = format!("is valid for {}, not {expected}: {field}", listed(valid));
        Fault::new(Cure::Reissue, problem, "set tls_server_name to one of its names, or add that name to it")
    })
}

/// Explains why the name constraints of `ca`, which messages call `ca_name`, reject the certificates `below` it.
pub fn constraint_fault(
    error: &Error,
    ca: &Certificate<'_>,
    ca_name: &str,
    below: &[&Certificate<'_>],
) -> Option<Fault> {
    if matches!(error, Error::MalformedDnsIdentifier) {
        return below.iter().find_map(|one| invalid_name_fault(one, ca_name));
    }

    let constraints = ca.fields.name_constraints().ok()??.value;
    let [permitted, excluded] =
        [&constraints.permitted_subtrees, &constraints.excluded_subtrees].map(|list| list.as_deref().unwrap_or(&[]));
    let names: Vec<_> = below.iter().flat_map(|one| one.alternative_names()).collect();

    if !matches!(error, Error::NameConstraintViolation) {
        let problem = format!(
            "has a CA with a malformed name constraint: the nameConstraints of {ca_name} have {}",
            listed(permitted.iter().chain(excluded).filter_map(|subtree| host_form(&subtree.base)))
        );
        let advice = "issue that CA's certificate again with domains that have no wildcard or final dot, and with \
                      masks of leading ones, or use another CA";
        return Some(Fault::new(Cure::Elsewhere, problem, advice));
    }

    // rustls rejects a name whose kind it cannot compare with a constraint. Every subject is a directory name.
    for GeneralSubtree { base } in permitted.iter().chain(excluded) {
        let has_such_name = names.iter().any(|name| discriminant(*name) == discriminant(base));
        let (kind, advice) = match base {
            GeneralName::DNSName(_) | GeneralName::IPAddress(_) => continue,
            GeneralName::DirectoryName(_) => ("directory names (dirName)", ""),
            _ if !has_such_name => continue,
            GeneralName::URI(_) => ("URIs", ""),
            GeneralName::RFC822Name(_) => ("email addresses", ", or without an email address"),
            _ => ("other names", ", or with only DNS names and IP addresses"),
        };
        return Some(Fault::new(
            Cure::Elsewhere,
            format_args!(
                "has a CA whose name constraints are not supported: the nameConstraints of {ca_name} restrict {kind}"
            ),
            format_args!(
                "issue it from a CA that constrains only DNS names and IP addresses, such as that of raftify_cli tls \
                 init{advice}"
            ),
        ));
    }

    let mut rules = Vec::new();
    for (verb, subtrees) in [("permit only", permitted), ("exclude", excluded)] {
        let hosts = listed(subtrees.iter().filter_map(|subtree| host_form(&subtree.base)));
        if !hosts.is_empty() {
            rules.push(format!("{verb} {hosts}"));
        }
    }
    Some(Fault::new(
        Cure::Elsewhere,
        format_args!(
            "has a name that its CA's name constraints forbid: the nameConstraints of {ca_name} {}, but the chain has {}",
            rules.join(" and "),
            listed(names.into_iter().filter_map(host_form)),
        ),
        "issue it for other names, or from another CA",
    ))
}

/// rustls ignores an invalid DNS name, unless it has to compare the name with a constraint.
fn invalid_name_fault(certificate: &Certificate<'_>, ca_name: &str) -> Option<Fault> {
    certificate.invalid_dns_names().next()?;
    let problem = format!(
        "has entries that are not valid host names, which the nameConstraints of {ca_name} rule out: the \
         subjectAltName of {} has {}",
        certificate.name_in_chain(),
        listed(certificate.invalid_dns_names().map(|text| format!("DNS:{text}")))
    );
    let cure = if certificate.is_leaf { Cure::Reissue } else { Cure::Elsewhere };
    Some(Fault::new(cure, problem, "issue that certificate again without them, and with IP: for each address"))
}

fn host_form(name: &GeneralName<'_>) -> Option<String> {
    openssl_form(name).filter(|_| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_)))
}
