//! Pins the paths that a node or client keeps, because its host process may change the working directory.

use std::path::{Path, PathBuf};

/// Returns `path` from the root, with the symlinks in its existing part resolved, so that swapping one moves no data.
pub(crate) fn resolved(path: &Path) -> PathBuf {
    with_real_prefix(path, path.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new("")))
}

/// Returns `path` from the root. Its symlinks are kept, because swapping one is a common way to renew certificates.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    with_real_prefix(path, Path::new(""))
}

/// Returns `path` unchanged if the process may not search the directories above it, or if their names are not UTF-8,
/// which the C ABI could not report.
fn with_real_prefix(path: &Path, prefix: &Path) -> PathBuf {
    match (Path::new(".").join(prefix).canonicalize(), path.strip_prefix(prefix)) {
        (Ok(real), Ok(rest)) if real.to_str().is_some() => real.join(rest).components().collect(),
        _ => path.into(),
    }
}
