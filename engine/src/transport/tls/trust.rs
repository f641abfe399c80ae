//! The CAs in `tls_ca`, and the paths that lead to them from a certificate.

use std::cell::RefCell;

use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath, anchor_from_trusted_cert};

use super::certificate::Certificate;
use super::expiry::{Expiry, PathExpiry};

/// Limits the work for a chain that a caller has presented. Real chains need a few steps.
const MAX_SEARCH_STEPS: usize = 16;

/// What a certificate is presented for.
#[derive(Clone, Copy, Debug)]
pub enum Purpose<'a> {
    /// To accept connections as this host.
    Server(&'a ServerName<'a>),
    Client,
}

impl Purpose<'_> {
    fn usage(self) -> KeyUsage {
        match self {
            Purpose::Server(_) => KeyUsage::server_auth(),
            Purpose::Client => KeyUsage::client_auth(),
        }
    }
}

/// A certificate and its issuers. Each names the next one as its issuer.
pub type Path<'a> = Vec<&'a Certificate<'a>>;

#[derive(Debug)]
pub struct Trust {
    pub cas: Vec<CertificateDer<'static>>,
    /// Says which sections of the file were not read, if any.
    pub skipped: Option<String>,
    pub algorithms: &'static [&'static dyn SignatureVerificationAlgorithm],
}

impl Trust {
    /// Verifies that `path`, and no other, leads to `ca`. Does not check the host.
    pub fn verify_path(
        &self,
        path: &[&Certificate<'_>],
        ca: Option<&Certificate<'_>>,
        purpose: Purpose<'_>,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let (leaf, issuers) = path.split_first().ok_or(webpki::Error::BadDer)?;
        let intermediates: Vec<_> = issuers.iter().map(|issuer| issuer.der.clone()).collect();
        let anchor = ca.map(|ca| anchor_from_trusted_cert(ca.der)).transpose()?;
        EndEntityCert::try_from(leaf.der)?
            .verify_for_usage(self.algorithms, anchor.as_slice(), &intermediates, now, purpose.usage(), None, None)
            .map(drop)
    }

    /// Returns the expiry of the valid path that lasts longest, because connections work until then. A path to a root
    /// comes before one that ends at an intermediate in `tls_ca`, because the other side may trust only the root.
    pub fn expiry(&self, chain: &[CertificateDer<'_>], purpose: Purpose<'_>, now: UnixTime) -> Option<PathExpiry> {
        let (leaf, intermediates) = chain.split_first()?;
        let own = Expiry::of(leaf)?;
        let anchors: Vec<_> = self.cas.iter().filter_map(|ca| anchor_from_trusted_cert(ca).ok()).collect();

        let paths = RefCell::new(Vec::new());
        let record = |path: &VerifiedPath<'_>| {
            // A renewed CA has the same name and key as the old one, so several certificates can be this anchor.
            let cas = self.cas.iter().filter(|ca| anchor_from_trusted_cert(ca).is_ok_and(|one| one == *path.anchor()));
            let cas: Vec<_> = cas.collect();
            let reaches_root = cas.iter().filter_map(|ca| Certificate::parse(ca)).any(|ca| ca.names_as_issuer(&ca));
            let expiry = PathExpiry {
                own: own.clone(),
                intermediates: path.intermediate_certificates().filter_map(|one| Expiry::of(&one.der())).collect(),
                ca: cas.into_iter().filter_map(Expiry::of).max_by_key(|ca| ca.expires),
            };
            paths.borrow_mut().push((reaches_root, expiry));
            // Rejecting each path continues the search with the next one.
            Err(webpki::Error::UnknownIssuer)
        };
        let leaf = EndEntityCert::try_from(leaf).ok()?;
        let _ =
            leaf.verify_for_usage(self.algorithms, &anchors, intermediates, now, purpose.usage(), None, Some(&record));

        let best = paths.take().into_iter().max_by_key(|(reaches_root, path)| {
            (*reaches_root, path.expires(), path.renewal_due(), path.ca.as_ref().map(|ca| ca.expires))
        });
        best.map(|(_, path)| path)
    }
}

/// Returns the paths that start at the first certificate of `chain`, shortest first. They follow names only, so they
/// need not be valid.
pub fn paths<'a>(chain: &'a [Certificate<'a>]) -> Vec<Path<'a>> {
    let mut paths: Vec<Path<'a>> = chain.first().map(|leaf| vec![leaf]).into_iter().collect();
    let is_first_copy = |one: &&Certificate<'_>| {
        chain.iter().find(|other| other.der == one.der).is_some_and(|first| first.number == one.number)
    };
    for step in 0..MAX_SEARCH_STEPS {
        let Some(path) = paths.get(step).cloned() else { break };
        let Some(last) = path.last() else { break };
        let is_in_path = |other: &Certificate<'_>| path.iter().any(|one| one.der == other.der);
        let issuers = chain.iter().filter(|other| last.names_as_issuer(other) && !is_in_path(other));
        let room = MAX_SEARCH_STEPS - paths.len();
        paths.extend(issuers.filter(is_first_copy).take(room).map(|issuer| [path.as_slice(), &[issuer]].concat()));
    }
    paths
}
