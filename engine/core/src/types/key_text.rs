//! Recognises a private key, a secret or a token in a setting, so that no error repeats it. A variable that is filled
//! from a secret store often holds the key where its path belongs.

use super::credentials::{SECRET_PREFIX, TOKEN_PREFIX};

/// The reason that replaces such a value in an error.
pub const REASON: &str = "the value is the text of a key or certificate, so it is not shown; \
                          save it in a file, and give the file's path to tls_key, tls_cert or tls_ca";

const CREDENTIAL_REASON: &str = "the value holds a secret or a token, so it is not shown; \
                                 pass it only as secret or token, or in RAFTIFY_SECRET or RAFTIFY_ACCESS_TOKEN";

/// The start of a PEM file, and the same in base64.
const MARKERS: [&str; 2] = ["-----BEGIN", "LS0tLS1CRUdJTi"];
/// The base64 of a key without its BEGIN line: a DER sequence with a length of one, two or three bytes, whose first
/// item is the version 0 or 1. A `.` matches any character.
const BARE_KEYS: [&[u8]; 3] = [b"M..CAQ", b"MI..AgE", b"MII...IBA"];
/// Shorter runs of base64 may be names.
const MIN_BASE64_CHARS: usize = 40;

/// Returns what an error says in place of this text, if it must not be shown.
pub fn reason_to_hide(text: &str) -> Option<&'static str> {
    if has_credential(text) {
        return Some(CREDENTIAL_REASON);
    }
    is_in(text).then_some(REASON)
}

/// Returns whether the text contains a secret or a token. Their base64 has capitals, unlike the names that people give
/// to files and Kubernetes objects.
pub fn has_credential(text: &str) -> bool {
    let is_payload = |rest: &str| {
        let run = rest.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte));
        run.clone().count() >= MIN_BASE64_CHARS && run.clone().any(|byte| byte.is_ascii_uppercase())
    };
    [SECRET_PREFIX, TOKEN_PREFIX].iter().any(|prefix| text.split(prefix).skip(1).any(is_payload))
}

/// Returns whether the text contains PEM, or a private key in base64.
fn is_in(text: &str) -> bool {
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/".contains(byte);
    let is_bare_key = |run: &[u8]| {
        let starts_with = |pattern: &&[u8]| pattern.iter().zip(run).all(|(want, byte)| *want == b'.' || want == byte);
        BARE_KEYS.iter().any(starts_with) && run.iter().all(is_base64)
    };
    MARKERS.iter().any(|marker| text.contains(marker)) || text.as_bytes().windows(MIN_BASE64_CHARS).any(is_bare_key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_format_is_recognised_and_paths_are_not() {
        // PKCS #8 for Ed25519, P-256 and RSA, and SEC 1 for P-256.
        for start in ["MC4CAQAw", "MIGHAgEA", "MIIEvQIBADAN", "MHcCAQEE", "-----BEGIN ", "LS0tLS1CRUdJTi"] {
            assert!(is_in(&format!("\"{start}{}\"", "x+/9".repeat(12))), "{start}");
        }
        for path in ["", "MC4CAQAw.pem", "/run/secrets/a/very/long/path/without/any/punctuation/BEGIN/key", "Köln"] {
            assert!(!is_in(path), "{path}");
        }
    }
}
