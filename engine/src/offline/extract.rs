//! Writes the state in a backup to a file of its own, without the library's header and session table.

use std::io::Write as _;
use std::path::Path;

use super::check::must_be_backup;
use crate::error::{Error, Result};
use crate::snapshots::open_backup;
use crate::sys::private;

const PIECE_BYTES: usize = 1 << 20;

/// Verifies the backup, and creates `into` with the bytes that the state machine wrote. On error, `into` is removed.
pub fn extract_state(backup: &Path, into: &Path) -> Result<()> {
    must_be_backup(backup)?;
    let (_, mut state) = open_backup(backup)?;
    state.verify()?;
    let mut file =
        private::file().write(true).create_new(true).open(into).map_err(|e| Error::io(into, "create the file", &e))?;
    let mut copy = || {
        let (mut piece, mut offset) = (vec![0; PIECE_BYTES], 0u64);
        loop {
            let count = state.read_state_at(offset, &mut piece)?;
            let Some(bytes) = piece.get(..count).filter(|bytes| !bytes.is_empty()) else { break };
            file.write_all(bytes).map_err(|e| Error::io(into, "write the file", &e))?;
            offset = offset.saturating_add(count as u64);
        }
        file.sync_all().map_err(|e| Error::io(into, "sync the file", &e))
    };
    copy().inspect_err(|_| drop(std::fs::remove_file(into)))
}
