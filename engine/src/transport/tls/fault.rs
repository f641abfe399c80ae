//! What is wrong with a certificate chain, and how to cure it.

use std::fmt::{self, Debug};

use super::roles::shortened;

const MAX_LISTED: usize = 10;

/// It is displayed as the end of a sentence that begins with "it" or "its certificate".
#[derive(Clone, Debug, thiserror::Error)]
#[error("{problem}; {advice}")]
pub struct Fault {
    pub problem: String,
    pub advice: String,
    pub cure: Cure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cure {
    /// A new certificate for the same key.
    Reissue,
    /// A new key, and a certificate for it.
    NewKey,
    /// Another CA in `tls_ca`, or an intermediate that leads to one.
    Trust,
    /// A change to the CA, the chain or the settings.
    Elsewhere,
}

impl Fault {
    pub fn new(cure: Cure, problem: impl fmt::Display, advice: impl fmt::Display) -> Fault {
        Fault { problem: problem.to_string(), advice: advice.to_string(), cure }
    }

    pub fn malformed() -> Fault {
        Fault::new(Cure::Elsewhere, "is not a valid X.509 certificate", "copy it again, or issue a new one")
    }

    /// A rare error that has no explanation of its own.
    pub fn unexplained(error: &impl Debug) -> Fault {
        let advice = "issue a new one, for example with raftify_cli tls init";
        Fault::new(Cure::Elsewhere, format_args!("cannot be used ({})", words(error)), advice)
    }
}

/// Appends the note about the skipped sections of a file, if it has any.
pub fn with_note(message: String, note: Option<&str>) -> String {
    match note {
        Some(note) => format!("{message}; {note}"),
        None => message,
    }
}

/// Spells out the variant of an error: `BadRecordMac` becomes "bad record mac".
pub fn words(error: &impl Debug) -> String {
    let mut text = String::new();
    let mut after_lowercase = false;
    for letter in format!("{error:?}").chars().take_while(char::is_ascii_alphanumeric) {
        if after_lowercase && letter.is_ascii_uppercase() {
            text.push(' ');
        }
        after_lowercase = !letter.is_ascii_uppercase();
        text.push(letter.to_ascii_lowercase());
    }
    text
}

/// Joins texts from a certificate, which anyone may have written, so that they are safe in a log.
pub fn listed(items: impl IntoIterator<Item = String>) -> String {
    let mut items = items.into_iter();
    let mut shown: Vec<_> =
        items.by_ref().take(MAX_LISTED).map(|item| shortened(&item).escape_debug().to_string()).collect();
    shown.extend(items.next().map(|_| "and more".into()));
    shown.join(", ")
}
