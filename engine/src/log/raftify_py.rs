//! Detects raftify-py data directories, so that a node does not accidentally start without their data. The
//! `raftify-interop` crate reads them.

use std::path::Path;

use super::files::DATA_FILE;
use super::lmdb;
use super::lmdb::file::PageFile;
use crate::error::Result;

/// The names of the two tables that raftify-py has in its LMDB file.
const TABLES: [&str; 2] = ["entries", "meta"];

/// Whether this exact directory contains a raftify-py log. Returns false if the file is unreadable or belongs to
/// another application.
pub(crate) fn is_raftify_py(directory: &Path) -> bool {
    directory.join(DATA_FILE).is_file() && has_its_tables(directory).unwrap_or(false)
}

fn has_its_tables(directory: &Path) -> Result<bool> {
    let pages = PageFile::open(&directory.join(DATA_FILE))?;
    let root = pages.roots()?.newest;
    let [entries, meta] = TABLES.map(|name| lmdb::pages::database(&pages, &root, name));
    Ok(entries?.is_some() && meta?.is_some())
}
