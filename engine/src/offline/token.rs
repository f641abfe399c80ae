//! The token shared by the directories of a new cluster when they are built one at a time.
//!
//! The cluster's incarnation is derived from the token, the data and the members. Directories built from different
//! files, or for different members, therefore belong to different clusters and reject each other. The token also
//! carries what the cluster's first index and term are derived from, besides the data.

use std::time::{SystemTime, UNIX_EPOCH};

use super::numbering::Numbering;
use crate::error::{Error, Result};
use crate::sys::random::random_u64;

/// How long a token is valid. After that, a cluster built with it may already be running, and its nodes must not be
/// mistaken for those of another cluster.
const VALID_FOR_US: u64 = 24 * 3600 * 1_000_000;

pub(super) struct Token {
    pub text: String,
    /// When the token was created, in microseconds since 1970.
    created_us: u64,
    /// The newest index and term in the archive at that time, or zeros. An archive grows between the calls.
    newest: (u64, u64),
}

impl Token {
    /// Returns the given token, or a new one if it is empty.
    pub fn new(given: &str, newest: (u64, u64)) -> Result<Self> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_us = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
        if !given.is_empty() {
            return Self::parse(given, now_us);
        }
        let random = random_u64()?;
        let suffix = if newest == (0, 0) { String::new() } else { format!("-{:x}-{:x}", newest.0, newest.1) };
        Ok(Token { text: format!("{now_us:x}-{random:016x}{suffix}"), created_us: now_us, newest })
    }

    /// Returns the starting values for a source that has reached `index` and `term`.
    pub fn numbering(&self, index: u64, term: u64) -> Result<Numbering> {
        Numbering::new(self.created_us, index.max(self.newest.0), term.max(self.newest.1))
    }

    fn parse(given: &str, now_us: u64) -> Result<Self> {
        let numbers: Option<Vec<u64>> = given.split('-').map(|part| u64::from_str_radix(part, 16).ok()).collect();
        let has_random = given.split('-').nth(1).is_some_and(|random| random.len() == 16);
        let parsed = match numbers.as_deref() {
            Some(&[created_us, _]) => Some((created_us, (0, 0))),
            Some(&[created_us, _, index, term]) => Some((created_us, (index, term))),
            _ => None,
        };
        match parsed.filter(|_| has_random) {
            None => Err(Error::config(
                "token",
                format!("{given:?} is not valid; use the one that the first command printed"),
            )),
            Some((created_us, _)) if created_us.abs_diff(now_us) > VALID_FOR_US => Err(Error::config(
                "token",
                "it is older than a day, or comes from an earlier release or a machine with a wrong clock; leave it out, and create all \
                 directories again",
            )),
            Some((created_us, newest)) => Ok(Token { text: given.to_owned(), created_us, newest }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_good_for_a_day() {
        let new = Token::new("", (0, 0)).unwrap();
        let again = Token::new(&new.text, (0, 0)).unwrap();
        assert_eq!((&again.text, again.created_us), (&new.text, new.created_us));
        assert_ne!(Token::new("", (0, 0)).unwrap().text, new.text);
        let made = 0x6_5000_0000_0000;
        let text = "6500000000000-0123456789abcdef";
        assert!(Token::parse(text, made + VALID_FOR_US).is_ok());
        assert!(Token::parse(text, made + VALID_FOR_US + 1).is_err() && Token::parse(text, 0).is_err());
        for none in ["monday", "6a000000", "6a000000-1", "-0123456789abcdef", "x-0123456789abcdef"] {
            assert!(Token::parse(none, made).is_err(), "{none}");
        }
    }
}
