//! Explains why a certificate's names were rejected: they lack the host, or a CA's name constraints apply.

use std::mem::discriminant;
use std::net::IpAddr;

use tokio_rustls::rustls::pki_types::ServerName;
use webpki::EndEntityCert;
use x509_parser::extensions::{GeneralName, GeneralSubtree};

use super::certificate::{ip_address, openssl_form, Certificate};
use super::fault::{listed, Cure, Fault};

/// Formats a host as openssl's options do.
pub fn host_entry(host: &ServerName<'_>) -> String {
    let kind = if matches!(host, ServerName::IpAddress(_)) { "IP" } else { "DNS" };
    format!("{kind}:{}", host.to_str())
}

/// Returns the fault of a certificate that is not valid for `host`.
pub fn host_fault(leaf: &Certificate<'_>, host: &ServerName<'_>) -> Option<Fault> {
    let verified = EndEntityCert::try_from(leaf.der).ok()?;
    verified.verify_is_valid_for_subject_name(host).err()?;

    let mut valid: Vec<String> = verified.valid_dns_names().map(str::to_owned).collect();
    let mut ignored = Vec::new();
    for name in leaf.alternative_names() {
        match name {
            GeneralName::IPAddress(bytes) => valid.extend(ip_address(bytes).map(|address| address.to_string())),
            GeneralName::DNSName(text) if !verified.valid_dns_names().any(|one| one == *text) => ignored.push(*text),
            _ => {}
        }
    }

    let (name, expected, entry) = (leaf.name(), host.to_str(), host_entry(host));
    let is_host = |text: &&str| text.parse::<IpAddr>().is_ok_and(|address| ServerName::from(address) == *host);
    if ignored.iter().any(is_host) {
        let problem = format!(
            "lists {expected} as a DNS name, which never matches an IP address: the subjectAltName of {name} has \
             DNS:{expected}"
        );
        return Some(Fault::new(Cure::Reissue, problem, format_args!("issue it again with {entry}")));
    }

    let mut field = format!("the subjectAltName of {name} lacks {entry}");
    if !ignored.is_empty() {
        let entries = listed(ignored.iter().map(|text| format!("DNS:{text}")));
        field += &format!(", and has entries that are not valid host names ({entries})");
    }
    Some(if valid.is_empty() {
        let problem =
            format!("has no host among its subject alternative names, and the common name does not count: {field}");
        Fault::new(Cure::Reissue, problem, format_args!("issue one for {expected}"))
    } else {
        let problem = format!("is valid for {}, not {expected}: {field}", listed(valid));
        Fault::new(Cure::Reissue, problem, "set tls_server_name to one of its names, or add that name to it")
    })
}

/// Explains why the name constraints of `ca`, which messages call `ca_name`, reject the certificates `below` it.
pub fn constraint_fault(ca: &Certificate<'_>, ca_name: &str, below: &[&Certificate<'_>]) -> Option<Fault> {
    let constraints = ca.fields.name_constraints().ok()??.value;
    let [permitted, excluded] =
        [&constraints.permitted_subtrees, &constraints.excluded_subtrees].map(|list| list.as_deref().unwrap_or(&[]));
    let names: Vec<_> = below.iter().flat_map(|one| one.alternative_names()).collect();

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

fn host_form(name: &GeneralName<'_>) -> Option<String> {
    openssl_form(name).filter(|_| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_)))
}
