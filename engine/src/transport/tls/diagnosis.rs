//! Finds the certificate and the field for which rustls has rejected a chain.
//!
//! rustls reports one error for a whole chain, which may even concern a certificate that no path needs. So this
//! module picks the path that was meant, verifies it alone, and looks for the certificate on it that has the error. It
//! runs only after a rejection, and never decides one.

use tokio_rustls::rustls::AlertDescription;
use tokio_rustls::rustls::pki_types::UnixTime;
use webpki::{EndEntityCert, Error};
use x509_parser::oid_registry::{
    OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_CRL_DISTRIBUTION_POINTS, OID_X509_EXT_EXTENDED_KEY_USAGE,
    OID_X509_EXT_KEY_USAGE, OID_X509_EXT_NAME_CONSTRAINTS, OID_X509_EXT_SUBJECT_ALT_NAME,
};
use x509_parser::time::ASN1Time;

use super::certificate::{Certificate, Chain};
use super::fault::{Cure, Fault, listed, with_note};
use super::key_type::{SUPPORTED_KEYS, oid_name};
use super::names::{constraint_fault, host_fault};
use super::subject::{has_lookalike, quoted};
use super::trust::{Purpose, Trust, paths};

/// Returns the fault of a chain whose first certificate is presented for `purpose`, if it finds one.
pub fn diagnose(trust: &Trust, chain: &Chain<'_>, purpose: Purpose<'_>, now: UnixTime) -> Option<Fault> {
    let Some(leaf) = chain.leaf() else { return Some(Fault::malformed()) };
    let alone = Attempt { trust, path: &[leaf], ca: None, purpose, now };
    match alone.verify() {
        Ok(()) | Err(Error::UnknownIssuer) => {}
        Err(error) => return Some(with_replacement(alone.explain(&error), alone, chain)),
    }

    let (paths, cas) = (paths(&chain.certificates), Certificate::parse_all(&trust.cas));
    let mut attempts = Vec::new();
    for path in &paths {
        let issuers = cas.iter().filter(|ca| path.last().is_some_and(|last| last.names_as_issuer(ca)));
        attempts.extend(issuers.map(|ca| Attempt { path, ca: Some(ca), ..alone }));
    }
    // Of the issuers that share a name, the one that was meant has made the signature.
    let signed: Vec<_> = attempts.iter().filter(|attempt| attempt.unsigned_link().is_none()).collect();
    if signed.iter().any(|attempt| attempt.verify().is_ok()) {
        let Purpose::Server(host) = purpose else { return None };
        return host_fault(leaf, host);
    }

    let fault = match signed.first().copied().or(attempts.first()) {
        Some(attempt) => attempt.explain(&attempt.verify().err()?),
        None => missing_issuer(paths.last()?.last()?, chain, &cas),
    };
    Some(Fault { advice: with_note(fault.advice, trust.skipped.as_deref()), ..fault })
}

/// Returns the fault for which the other side has sent `alert`, although this side's CAs do not show it. The other
/// side's CAs are unknown, so any path may be the one that it has tried.
pub fn diagnose_alert(
    alert: AlertDescription,
    chain: &Chain<'_>,
    purpose: Purpose<'_>,
    now: UnixTime,
) -> Option<Fault> {
    let fault = paths(&chain.certificates).iter().find_map(|path| {
        let fault = match alert {
            AlertDescription::CertificateExpired => validity_fault(path.last()?, now),
            AlertDescription::UnsupportedCertificate => usage_fault(path.last()?, purpose),
            _ => None,
        };
        Some(at_depth(path.len() - 1, fault?))
    })?;
    let advice = format!("{}, or if it should not be needed, add your CA to the other side's tls_ca", fault.advice);
    Some(Fault { advice, ..fault })
}

/// A renewed certificate may have been added to the file after the old one, which is then still the leaf.
fn with_replacement(fault: Fault, leaf: Attempt<'_>, chain: &Chain<'_>) -> Fault {
    let key = chain.leaf().map(|leaf| leaf.fields.public_key().raw);
    let mut same_key = chain.certificates.iter().filter(|other| Some(other.fields.public_key().raw) == key);
    let is_sound = |other: &&Certificate<'_>| {
        matches!(leaf.trust.verify_path(&[other], None, leaf.purpose, leaf.now), Err(Error::UnknownIssuer))
    };
    let Some(other) = same_key.find(is_sound) else { return fault };
    let advice = format!(
        "remove it from its file, so that certificate {} is used, which has the same key but not this fault",
        other.number
    );
    Fault::new(Cure::Elsewhere, fault.problem, advice)
}

/// Explains why no path reaches a CA. `top` is the last certificate of the longest path.
fn missing_issuer(top: &Certificate<'_>, chain: &Chain<'_>, cas: &[Certificate<'_>]) -> Fault {
    let fault = |field: String, advice: &str| {
        Fault::new(Cure::Trust, format_args!("is not signed by a CA in tls_ca: {field}"), advice)
    };
    if let Some(number) = chain.malformed {
        return fault(format!("certificate {number} of its chain is not valid X.509"), "copy that one again");
    }
    if top.names_as_issuer(top) {
        let field = format!("its chain ends with {}, which is self-signed", top.name_in_chain());
        return fault(field, "add that certificate to tls_ca if you trust it, or else use one from a CA in that file");
    }

    let issuer = top.fields.issuer();
    let field = format!("the issuer of {} is {}", top.name_in_chain(), quoted(issuer));
    let others = cas.iter().chain(&chain.certificates).filter(|other| !top.names_as_issuer(other));
    if has_lookalike(issuer, others.map(|other| other.fields.subject())) {
        let field = format!("{field}, but that CA's own subject differs in case or encoding");
        return fault(field, "use the CA certificate with which it was issued, or issue it again");
    }
    fault(field, "add its CA to that file, and any intermediates to the certificate's file")
}

/// Returns the fault of a certificate that rustls cannot parse.
pub fn parse_fault(certificate: &Certificate<'_>) -> Option<Fault> {
    let name = certificate.name_in_chain();
    Some(match EndEntityCert::try_from(certificate.der).err()? {
        Error::UnsupportedCertVersion => Fault::new(
            Cure::Reissue,
            format_args!("is an X.509 version 1 certificate: {name} has no extensions"),
            "issue a version 3 one (-copy_extensions copyall or -extfile in openssl x509)",
        ),
        Error::UnsupportedCriticalExtension => {
            let supported = [
                OID_X509_EXT_BASIC_CONSTRAINTS,
                OID_X509_EXT_CRL_DISTRIBUTION_POINTS,
                OID_X509_EXT_EXTENDED_KEY_USAGE,
                OID_X509_EXT_KEY_USAGE,
                OID_X509_EXT_NAME_CONSTRAINTS,
                OID_X509_EXT_SUBJECT_ALT_NAME,
            ];
            let critical = certificate.fields.extensions().iter().filter(|extension| extension.critical);
            let others = critical.filter(|one| !supported.contains(&one.oid)).map(|one| oid_name(&one.oid));
            Fault::new(
                Cure::Reissue,
                format_args!("has an unsupported critical extension: {} in {name}", listed(others)),
                "issue one without it, or with it marked as not critical",
            )
        }
        other => {
            let fault = Fault::unexplained(&other);
            Fault { problem: format!("{}: {name} is malformed", fault.problem), ..fault }
        }
    })
}

/// One path to one CA.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    trust: &'a Trust,
    path: &'a [&'a Certificate<'a>],
    ca: Option<&'a Certificate<'a>>,
    purpose: Purpose<'a>,
    now: UnixTime,
}

impl<'a> Attempt<'a> {
    fn verify(&self) -> Result<(), Error> {
        self.trust.verify_path(self.path, self.ca, self.purpose, self.now)
    }

    fn explain(&self, error: &Error) -> Fault {
        let fault = match error {
            Error::NameConstraintViolation
            | Error::MalformedDnsIdentifier
            | Error::MalformedNameConstraint
            | Error::InvalidNetworkMaskConstraint => self.constraint_fault(error),
            Error::InvalidSignatureForPublicKey
            | Error::UnsupportedSignatureAlgorithmContext(_)
            | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => self.signature_fault(error),
            _ => (0..).zip(self.path).find_map(|(depth, one)| Some(at_depth(depth, self.field_fault(depth, one)?))),
        };
        fault.unwrap_or_else(|| Fault::unexplained(error))
    }

    /// Returns the issuer of the certificate at `depth`, and its name for a message.
    fn issuer(&self, depth: usize) -> Option<(&'a Certificate<'a>, String)> {
        match self.path.get(depth + 1) {
            Some(issuer) => Some((issuer, issuer.name_in_chain())),
            None => self.ca.map(|ca| (ca, format!("{} (certificate {} of tls_ca)", ca.name(), ca.number))),
        }
    }

    /// Returns the depth of a certificate whose signature cannot be verified. Starts at the CA, so that no key is used
    /// that the CA has not vouched for.
    fn unsigned_link(&self) -> Option<usize> {
        let is_signed = |depth: usize, one: &Certificate<'_>| {
            self.issuer(depth).is_some_and(|(issuer, _)| one.is_signed_by(issuer, self.trust.algorithms))
        };
        self.path.iter().enumerate().rev().find(|(depth, one)| !is_signed(*depth, one)).map(|(depth, _)| depth)
    }

    fn signature_fault(&self, error: &Error) -> Option<Fault> {
        let depth = self.unsigned_link()?;
        let (signed, (issuer, issuer_name)) = (self.path.get(depth)?, self.issuer(depth)?);
        let (name, key) = (signed.name_in_chain(), issuer.key_type());

        if !key.can_verify() {
            let problem = format!("has a CA with an unsupported key: the public key of {issuer_name} is {key}");
            let advice = format!("use another CA, such as that of raftify_cli tls init: {SUPPORTED_KEYS}");
            return Some(Fault::new(Cure::Elsewhere, problem, advice));
        }
        if !matches!(error, Error::InvalidSignatureForPublicKey) {
            let algorithm = oid_name(&signed.fields.signature_algorithm.algorithm);
            let problem = format!(
                "uses an unsupported signature algorithm: {name} is signed with {algorithm}, and its issuer's key is {key}"
            );
            let advice = format!(
                "{SUPPORTED_KEYS}, so have it signed with SHA-256 (-sha256 in openssl x509), and with RSA-PSS only if \
                 the salt is as long as the digest"
            );
            return Some(at_depth(depth, Fault::new(Cure::Reissue, problem, advice)));
        }

        let field = format!("the signature of {name} was not made by {issuer_name}");
        Some(if depth + 1 == self.path.len() {
            Fault::new(
                Cure::Elsewhere,
                format_args!("is not signed by a CA in tls_ca, although one has its issuer's name: {field}"),
                "if the CA was created again, use the same CA file everywhere and issue the certificate from it",
            )
        } else {
            Fault::new(
                Cure::Elsewhere,
                format_args!("has the wrong intermediate, although that has the right name: {field}"),
                "replace the intermediate in the certificate's file with the one that issued it",
            )
        })
    }

    /// Finds the lowest issuer that rejects the names below it, by trusting each one in turn.
    fn constraint_fault(&self, error: &Error) -> Option<Fault> {
        (0..self.path.len()).find_map(|depth| {
            let (below, (issuer, name)) = (self.path.get(..=depth)?, self.issuer(depth)?);
            let result = Attempt { path: below, ca: Some(issuer), ..*self }.verify();
            (result.as_ref() == Err(error)).then(|| constraint_fault(error, issuer, &name, below))?
        })
    }

    /// Checks the fields that do not depend on the issuer, in the order in which rustls does.
    fn field_fault(&self, depth: usize, certificate: &Certificate<'_>) -> Option<Fault> {
        parse_fault(certificate)
            .or_else(|| validity_fault(certificate, self.now))
            .or_else(|| basic_constraints_fault(certificate, depth))
            .or_else(|| usage_fault(certificate, self.purpose))
    }
}

/// Words the fault of the certificate at `depth` as one of the whole chain.
fn at_depth(depth: usize, fault: Fault) -> Fault {
    if depth == 0 {
        return fault;
    }
    Fault::new(
        Cure::Elsewhere,
        format_args!("has an intermediate that {}", fault.problem),
        format_args!(
            "{} (this concerns the intermediate, which its CA issues; replace it in the certificate's file)",
            fault.advice
        ),
    )
}

fn validity_fault(certificate: &Certificate<'_>, now: UnixTime) -> Option<Fault> {
    let (name, validity) = (certificate.name_in_chain(), certificate.fields.validity());
    let now = i64::try_from(now.as_secs()).ok()?;
    if validity.not_after.timestamp() < now.max(validity.not_before.timestamp()) {
        let time = utc(validity.not_after);
        let problem = format!("has expired (according to this machine's clock): the notAfter of {name} is {time}");
        return Some(Fault::new(Cure::Reissue, problem, "correct the clock, or renew it"));
    }
    (now < validity.not_before.timestamp()).then(|| {
        let time = utc(validity.not_before);
        let problem =
            format!("is not valid yet (according to this machine's clock): the notBefore of {name} is {time}");
        Fault::new(Cure::Elsewhere, problem, "correct the clock, or wait")
    })
}

fn utc(time: ASN1Time) -> String {
    let time = time.to_datetime();
    format!("{} {:02}:{:02}:{:02} UTC", time.date(), time.hour(), time.minute(), time.second())
}

/// Returns the fault of a node or client whose certificate, called `name`, is that of a CA.
pub fn ca_as_leaf(name: &str) -> Fault {
    let problem = format!("is a CA certificate: the basicConstraints of {name} have CA:TRUE");
    Fault::new(Cure::Elsewhere, problem, "use one that a CA has issued with CA:FALSE, and its key")
}

fn basic_constraints_fault(certificate: &Certificate<'_>, depth: usize) -> Option<Fault> {
    let Some(intermediates_below) = depth.checked_sub(1) else {
        return certificate.is_ca().then(|| ca_as_leaf(&certificate.name()));
    };

    let field = format!("the basicConstraints of {}", certificate.name_in_chain());
    if !certificate.is_ca() {
        return Some(Fault::new(
            Cure::Reissue,
            format_args!("is not a CA: {field} lack CA:TRUE"),
            "issue it with CA:TRUE",
        ));
    }

    let limit = certificate.fields.basic_constraints().ok()??.value.path_len_constraint?;
    (intermediates_below > usize::try_from(limit).ok()?).then(|| {
        let problem =
            format!("has more intermediates below it than its path length allows: {field} have pathlen:{limit}");
        Fault::new(Cure::Reissue, problem, format_args!("issue it with pathlen:{intermediates_below}"))
    })
}

fn usage_fault(certificate: &Certificate<'_>, purpose: Purpose<'_>) -> Option<Fault> {
    let usages = certificate.fields.extended_key_usage().ok()??.value;
    let (is_allowed, usage) = match purpose {
        Purpose::Server(_) => (usages.server_auth, "serverAuth"),
        Purpose::Client => (usages.client_auth, "clientAuth"),
    };
    (!is_allowed).then(|| {
        let name = certificate.name_in_chain();
        let problem = format!("has the wrong extended key usage: the extendedKeyUsage of {name} lacks {usage}");
        Fault::new(
            Cure::Reissue,
            problem,
            "issue one with serverAuth to accept connections, and clientAuth to make them",
        )
    })
}
