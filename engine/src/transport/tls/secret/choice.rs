//! Decides which credential applies, from the settings and the environment variables, and reads it.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::text;
use crate::credentials::{CredentialSetting, Credentials, Hidden};
use crate::error::{Error, Result};
use crate::key_text;
use crate::sys::paths;

/// A rotation needs two.
const MAX_ITEMS: usize = 16;
/// Far more than that many tokens take.
const MAX_FILE_BYTES: u64 = 1 << 20;
const INSECURE: &str = "RAFTIFY_INSECURE";

/// Looks up an environment variable.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns a variable of this process. An empty one counts as unset, as in Compose files.
pub fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()).filter(|value| !value.is_empty())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Secret,
    Token,
}

impl Kind {
    /// The names for the text and for the file.
    fn settings(self) -> [&'static str; 2] {
        match self {
            Kind::Secret => ["secret", "secret_file"],
            Kind::Token => ["token", "token_file"],
        }
    }

    fn variables(self) -> [&'static str; 2] {
        match self {
            Kind::Secret => ["RAFTIFY_SECRET", "RAFTIFY_SECRET_FILE"],
            Kind::Token => ["RAFTIFY_ACCESS_TOKEN", "RAFTIFY_ACCESS_TOKEN_FILE"],
        }
    }

    fn of(self, credentials: &Credentials) -> &CredentialSetting {
        match self {
            Kind::Secret => &credentials.secret,
            Kind::Token => &credentials.token,
        }
    }
}

#[derive(Clone, Debug)]
enum Place {
    Text(Hidden),
    File(PathBuf),
}

/// The secrets or tokens of a node or a client.
#[derive(Clone, Debug)]
pub struct Chosen {
    pub kind: Kind,
    /// The setting or variable that has them.
    pub name: &'static str,
    place: Place,
}

impl Chosen {
    pub fn secret(credentials: &Credentials, variables: Variables<'_>) -> Result<Option<Chosen>> {
        Self::first_of(&[Kind::Secret], credentials, variables)
    }

    pub fn token_or_secret(credentials: &Credentials, variables: Variables<'_>) -> Result<Option<Chosen>> {
        Self::first_of(&[Kind::Token, Kind::Secret], credentials, variables)
    }

    /// Any setting comes before any variable.
    fn first_of(kinds: &[Kind], credentials: &Credentials, variables: Variables<'_>) -> Result<Option<Chosen>> {
        for kind in kinds {
            if let Some(chosen) = Self::of(*kind, kind.settings(), kind.of(credentials))? {
                return Ok(Some(chosen));
            }
        }
        for kind in kinds.iter().filter(|kind| *kind.of(credentials) == CredentialSetting::default()) {
            let [text, file] = kind.variables().map(variables);
            let given = CredentialSetting { text: text.map(Hidden), file: file.map(PathBuf::from) };
            if let Some(chosen) = Self::of(*kind, kind.variables(), &given)? {
                return Ok(Some(chosen));
            }
        }
        Ok(None)
    }

    fn of(kind: Kind, [name, file_name]: [&'static str; 2], given: &CredentialSetting) -> Result<Option<Chosen>> {
        let text = given.text.as_ref().filter(|text| !text.0.is_empty());
        let file = given.file.as_ref().filter(|path| !path.as_os_str().is_empty());
        match (text, file) {
            (None, None) => Ok(None),
            (Some(_), Some(_)) => Err(Error::config(name, format!("{file_name} is set too; remove one of them"))),
            (Some(text), None) => Ok(Some(Chosen { kind, name, place: Place::Text(text.clone()) })),
            (None, Some(path)) if key_text::has_credential(&path.to_string_lossy()) => {
                Err(Error::config(file_name, format!("it holds a secret or a token, not a path; use {name} instead")))
            }
            (None, Some(path)) => Ok(Some(Chosen { kind, name: file_name, place: Place::File(paths::absolute(path)) })),
        }
    }

    pub fn file(&self) -> Option<&Path> {
        match &self.place {
            Place::Text(_) => None,
            Place::File(path) => Some(path),
        }
    }

    /// Returns at least one item. Blocks on the disk.
    pub fn read<T>(&self, parse: fn(&str) -> Result<T, &'static str>) -> Result<Vec<T>> {
        let list = match &self.place {
            Place::Text(text) => text.0.clone(),
            Place::File(path) => read_file(path).map_err(|error| {
                self.error(format_args!("cannot be read: {error}; check its path, permissions and encoding"))
            })?,
        };

        let mut items = Vec::new();
        for item in text::items(&list) {
            if items.len() == MAX_ITEMS {
                return Err(self.error(format_args!("has more than {MAX_ITEMS} entries; remove the old ones")));
            }
            items.push(parse(item).map_err(|why| match items.len() {
                0 => self.error(why),
                earlier => self.error(format_args!("has a wrong entry at position {}, which {why}", earlier + 1)),
            })?);
        }
        if items.is_empty() {
            let command = if self.kind == Kind::Secret { "secret new" } else { "secret token client" };
            return Err(self.error(format_args!("is empty; fill it with the output of `raftify_cli {command}`")));
        }
        Ok(items)
    }

    /// `why` completes a sentence that begins with "it".
    pub fn error(&self, why: impl std::fmt::Display) -> Error {
        let Some(path) = self.file() else { return Error::config(self.name, format!("it {why}")) };
        Error { path: Some(path.into()), ..Error::config(self.name, format!("{}: it {why}", path.display())) }
    }
}

fn read_file(path: &Path) -> io::Result<String> {
    io::read_to_string(File::open(path)?.take(MAX_FILE_BYTES))
}

pub fn is_insecure(credentials: &Credentials, variables: Variables<'_>) -> Result<bool> {
    if let Some(insecure) = credentials.insecure {
        return Ok(insecure);
    }
    let value = variables(INSECURE).unwrap_or_default();
    match value.trim().trim_matches(['"', '\'']).to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Ok(true),
        "" | "0" | "false" | "no" | "off" => Ok(false),
        _ => Err(Error::config(INSECURE, "it is neither 1 nor 0; set it to 1 to allow plaintext, or unset it")),
    }
}

/// Rejects the settings that contradict certificate files.
pub fn check_beside_certificates(credentials: &Credentials) -> Result<()> {
    let chosen = Chosen::token_or_secret(credentials, &|_| None)?.map(|chosen| chosen.name);
    match chosen.or((credentials.insecure == Some(true)).then_some("insecure")) {
        Some(name) => Err(Error::config(name, "it cannot be combined with TLS certificates; remove one of them")),
        None => Ok(()),
    }
}
