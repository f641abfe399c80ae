//! The settings that secure a cluster with a secret. The transport interprets them, and reads their variables.

use std::fmt;
use std::path::PathBuf;

pub const SECRET_PREFIX: &str = "raftify-secret-";
/// A token continues with its role.
pub const TOKEN_PREFIX: &str = "raftify-token-";

/// Text that `Debug` does not show.
#[derive(Clone, PartialEq, Eq)]
pub struct Hidden(pub String);

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}

/// A credential, or the file that has it. Without either, the environment variables apply. An empty one means none,
/// whatever they say.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CredentialSetting {
    pub text: Option<Hidden>,
    pub file: Option<PathBuf>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    pub secret: CredentialSetting,
    /// Nodes ignore it.
    pub token: CredentialSetting,
    /// Whether connections may be unencrypted. If `None`, the environment variable applies.
    pub insecure: Option<bool>,
}
