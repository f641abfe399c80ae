//! Secures a cluster with one secret (S32, roles).
//!
//! A CA is derived from each secret. A node issues its own certificate from it, and a token holds a certificate for one
//! role. So the connections are the same mutual TLS as with certificate files.

pub(super) mod authority;
pub(super) mod choice;
pub(super) mod keyring;
pub(super) mod load;
#[cfg(test)]
mod tests;
mod text;

use super::roles::Role;
use crate::credentials::Credentials;
use crate::error::{Error, ErrorCode, Result};
use crate::sys::random::random_bytes;
use authority::Authority;
use choice::Chosen;

/// Generates a secret.
pub fn new_secret() -> Result<String> {
    Ok(text::of_secret(&random_bytes()?))
}

/// Issues a token from each secret that the settings or the variables name, and separates them with commas. Blocks on
/// the disk.
///
/// Errors: `InvalidArgument` for an unknown role; `InvalidConfig` without a usable secret.
pub fn new_tokens(credentials: &Credentials, role: &str) -> Result<String> {
    let role = token_role(role)?;
    let chosen = Chosen::secret(credentials, &choice::variable)?.ok_or_else(|| {
        Error::config("secret", "a token is made from the cluster's secret; set RAFTIFY_SECRET or RAFTIFY_SECRET_FILE")
    })?;

    let mut tokens = Vec::new();
    for secret in chosen.read(text::to_secret)? {
        tokens.push(text::of_token(role, &Authority::derive(&secret)?.issue(role)?));
    }
    Ok(tokens.join(","))
}

/// The error does not quote the name, which may be a misplaced secret.
fn token_role(name: &str) -> Result<Role> {
    let role = Role::ALL.into_iter().find(|role| *role != Role::Node && role.name().eq_ignore_ascii_case(name));
    role.ok_or_else(|| {
        let message = "role: a token's role is admin, client or read-only; give a node the secret itself";
        Error::not_done(ErrorCode::InvalidArgument, message)
    })
}
