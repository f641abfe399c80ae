//! The markers of catch-up backups that no operator has acknowledged (S33, catch-up backups). A marker is an empty
//! file next to its backup, so it can be removed on a full disk, and it stays if the backup is moved away.

use std::path::Path;

use crate::error::{Error, Result};
use crate::log::files::sync_parent;
use crate::sys::private;
use crate::verification::ReplacedState;

const MARKER: &str = "unacknowledged";

/// Returns the unacknowledged backups in a node's directory, oldest first.
pub(crate) fn list(node_directory: &Path) -> Result<Vec<ReplacedState>> {
    let markers = super::saved_states::files(node_directory, MARKER)?.into_iter();
    let mut found: Vec<_> =
        markers.filter_map(|marker| ReplacedState::of_backup(&marker.with_extension(super::WHOLE))).collect();
    found.sort_by_key(|state| state.index);
    Ok(found)
}

/// Durably marks a backup as unacknowledged, if it is a catch-up backup.
pub(super) fn mark(backup: &Path) -> Result<()> {
    if ReplacedState::of_backup(backup).is_none() {
        return Ok(());
    }
    let marker = backup.with_extension(MARKER);
    let created = private::file().write(true).create(true).truncate(false).open(&marker);
    created.and_then(|file| file.sync_all()).map_err(|e| Error::io(&marker, "create the file", &e))?;
    sync_parent(&marker)
}

/// Durably removes the marker of a backup.
pub(crate) fn acknowledge(backup: &Path) -> Result<()> {
    let marker = backup.with_extension(MARKER);
    match std::fs::remove_file(&marker) {
        Ok(()) => sync_parent(&marker),
        // An operator has removed it with the backup.
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(Error::io(&marker, "remove the file", &e)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ClusterState;
    use crate::snapshots::SnapshotDir;

    #[test]
    fn s33_a_catch_up_backup_is_listed_until_it_is_acknowledged() {
        let root = tempfile::tempdir().unwrap();
        let dir = SnapshotDir::open(root.path()).unwrap();
        let save = |name: &str, state: &[u8]| {
            let path = root.path().join("backups").join(name);
            let to = crate::snapshots::Destination::Backup(path.clone());
            let mut writer =
                crate::snapshots::SnapshotWriter::begin(dir.clone(), 9, 2, &ClusterState::default(), to).unwrap();
            writer.write(state).unwrap();
            writer.finish(b"").unwrap();
            path
        };
        save("before-repair-7.snapshot", b"repaired");
        assert_eq!(list(root.path()).unwrap(), []);
        let name = ReplacedState::file_name(9, 2);
        let backup = save(&name, b"first");
        let listed = [ReplacedState { index: 9, source: 2, backup: backup.display().to_string() }];
        assert_eq!(list(root.path()).unwrap(), listed);
        acknowledge(&backup).unwrap();
        assert_eq!(list(root.path()).unwrap(), []);

        // A crash before the marker is written leaves the same files. The step is repeated, and keeps the backup.
        let first = std::fs::read(&backup).unwrap();
        save(&name, b"second");
        assert_eq!(std::fs::read(&backup).unwrap(), first);
        std::fs::remove_file(&backup).unwrap();
        assert_eq!(list(root.path()).unwrap(), listed);
    }
}
