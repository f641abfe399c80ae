//! The text of secrets and tokens: a prefix, and then the payload with a checksum, in base64url.
//!
//! The checksum reveals a damaged copy, and rules out a passphrase, which could be guessed from a handshake. No error
//! here quotes its input, and each completes a sentence that begins with "it".

use data_encoding::BASE64URL_NOPAD;
use prost::Message;
use ring::digest;

use super::authority::{Issued, Secret};
use crate::credentials::{SECRET_PREFIX, TOKEN_PREFIX};
use crate::transport::tls::roles::Role;

const CHECKSUM_BYTES: usize = 4;

pub fn of_secret(secret: &Secret) -> String {
    encode(SECRET_PREFIX, secret)
}

pub fn of_token(role: Role, issued: &Issued) -> String {
    encode(&token_prefix(role), &issued.encode_to_vec())
}

pub fn to_secret(text: &str) -> Result<Secret, &'static str> {
    if text.starts_with(TOKEN_PREFIX) {
        return Err("is a token, not a secret; give a node the secret, and a client its token as RAFTIFY_ACCESS_TOKEN");
    }
    if !text.starts_with(SECRET_PREFIX) {
        return Err("is not a generated secret, and a passphrase could be guessed; use only the output of \
                    `raftify_cli secret new`");
    }
    let secret = decode(SECRET_PREFIX, text).and_then(|payload| payload.try_into().ok());
    secret.ok_or("is a damaged or incomplete secret; copy it again, on one line")
}

pub fn to_token(text: &str) -> Result<Issued, &'static str> {
    if text.starts_with(SECRET_PREFIX) {
        return Err("is a secret, not a token; use the output of `raftify_cli secret token client`");
    }
    if !text.starts_with(TOKEN_PREFIX) {
        return Err("is not a token; use only the output of `raftify_cli secret token client`");
    }
    let payload = Role::ALL.into_iter().find_map(|role| decode(&token_prefix(role), text));
    let issued = payload.and_then(|payload| Issued::decode(payload.as_slice()).ok());
    issued.ok_or("is a damaged or incomplete token; copy it again, on one line")
}

/// Splits a list. Editors add byte order marks, and some readers of `.env` files keep the quotes.
pub fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(|letter: char| letter.is_whitespace() || ",\"'\u{feff}".contains(letter)).filter(|item| !item.is_empty())
}

fn token_prefix(role: Role) -> String {
    format!("{TOKEN_PREFIX}{role}-")
}

fn encode(prefix: &str, payload: &[u8]) -> String {
    let hash = digest::digest(&digest::SHA256, &[prefix.as_bytes(), payload].concat());
    let bytes: Vec<u8> = payload.iter().chain(hash.as_ref().iter().take(CHECKSUM_BYTES)).copied().collect();
    format!("{prefix}{}", BASE64URL_NOPAD.encode(&bytes))
}

fn decode(prefix: &str, text: &str) -> Option<Vec<u8>> {
    let mut payload = BASE64URL_NOPAD.decode(text.strip_prefix(prefix)?.as_bytes()).ok()?;
    payload.truncate(payload.len().checked_sub(CHECKSUM_BYTES)?);
    (encode(prefix, &payload) == text).then_some(payload)
}
