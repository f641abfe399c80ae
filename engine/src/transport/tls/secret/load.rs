//! Builds the rustls configurations from secrets or tokens.

use std::sync::Arc;

use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::authority::Authority;
use super::choice::{Chosen, Kind};
use super::keyring::Keyring;
use super::text;
use crate::error::Result;
use crate::transport::tls::loaded::{Loaded, Own, provider};
use crate::transport::tls::roles::{Role, Roles};
use crate::transport::tls::verifier::Verifier;

/// Reads the secrets or tokens. Blocks on the disk.
///
/// Errors: `InvalidConfig`, which names their setting or variable.
pub fn load(chosen: &Chosen) -> Result<Loaded> {
    let all = match chosen.kind {
        Kind::Token => chosen.read(text::to_token)?,
        Kind::Secret => {
            let secrets = chosen.read(text::to_secret)?;
            secrets.iter().map(|secret| Authority::derive(secret)?.issue(Role::Node)).collect::<Result<_>>()?
        }
    };

    let provider = Arc::new(provider());
    let unusable = || chosen.error("has a token that cannot be used; create another with `raftify_cli secret token`");
    let cas: Vec<_> = all.iter().map(|issued| CertificateDer::from(issued.ca.clone())).collect();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(cas.iter().cloned());
    let verifier = Verifier::new(cas, None, roots, &provider).map_err(|_| unusable())?.naming_its_cas();

    let keyring = Arc::new(Keyring::new(all, &provider).ok_or_else(unusable)?);
    let own = Own::Keyring { name: chosen.name, keyring: Arc::clone(&keyring) };
    Loaded::new(provider, Arc::new(verifier), keyring, own, Roles::of_tokens())
}
