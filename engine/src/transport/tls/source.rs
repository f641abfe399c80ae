//! Where a side's certificates come from.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use tokio_rustls::rustls::pki_types::ServerName;

use super::files::{self, server_name};
use super::loaded::Loaded;
use super::secret::authority::NODE_NAME;
use super::secret::choice::{Chosen, Kind};
use super::secret::load::load;
use crate::config::TlsFiles;
use crate::error::Result;
use crate::sys::paths;

/// The inode, size and modification time of each file, or `None` if it is missing.
pub type Stamp = Vec<Option<(u64, u64, i64, i64)>>;

#[derive(Debug)]
pub enum Source {
    /// `host` is the name that other nodes expect in this node's certificate; `None` for a client.
    Files {
        files: TlsFiles,
        host: Option<ServerName<'static>>,
    },
    Credentials(Chosen),
}

impl Source {
    pub fn of_files(files: &TlsFiles, host: Option<ServerName<'static>>) -> Result<Source> {
        files::check(files)?;
        let [cert, key, ca] = [&files.cert, &files.key, &files.ca].map(|path| paths::absolute(path));
        Ok(Source::Files { files: TlsFiles { cert, key, ca, ..files.clone() }, host })
    }

    /// Blocks on the disk.
    pub fn load(&self) -> Result<Loaded> {
        match self {
            Source::Files { files, host } => files::load(files, host.as_ref()),
            Source::Credentials(chosen) => load(chosen),
        }
    }

    /// The name to verify in a dialled node's certificate, unless that is its host.
    pub fn server_name(&self) -> Option<ServerName<'static>> {
        match self {
            Source::Files { files, .. } => server_name(&files.server_name),
            Source::Credentials(_) => server_name(NODE_NAME),
        }
    }

    /// What messages call the contents.
    pub fn noun(&self) -> &'static str {
        match self {
            Source::Files { .. } => "certificates",
            Source::Credentials(Chosen { kind: Kind::Secret, .. }) => "secrets",
            Source::Credentials(Chosen { kind: Kind::Token, .. }) => "tokens",
        }
    }

    pub fn has_files(&self) -> bool {
        !self.paths().is_empty()
    }

    /// Blocks on the disk.
    pub fn stamp(&self) -> Stamp {
        let stamp = |path| {
            let file = std::fs::metadata(path).ok()?;
            Some((file.ino(), file.size(), file.mtime(), file.mtime_nsec()))
        };
        self.paths().into_iter().map(stamp).collect()
    }

    fn paths(&self) -> Vec<&Path> {
        match self {
            Source::Files { files, .. } => files.all().map(|(_, path)| path).into(),
            Source::Credentials(chosen) => chosen.file().into_iter().collect(),
        }
    }
}
