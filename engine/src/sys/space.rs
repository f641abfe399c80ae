//! Measures disk space, for the log, snapshots and SQL databases alike.

use std::path::{Path, PathBuf};

/// Returns the available and total bytes of the file system that contains `path`, or of its btrfs subvolume. Returns
/// `None` if it does not report them; for example, an unlimited tmpfs has size 0.
pub fn disk_space(path: &Path) -> Option<(u64, u64)> {
    let stat = rustix::fs::statvfs(path).ok().filter(|stat| stat.f_blocks > 0)?;
    let unit = if stat.f_frsize == 0 { stat.f_bsize } else { stat.f_frsize };
    let (mut free, mut size) = (stat.f_bavail.saturating_mul(unit), stat.f_blocks.saturating_mul(unit));
    if let Some(group) = btrfs_quota_group(path, stat.f_fsid) {
        let read = |name: &str| std::fs::read_to_string(group.join(name)).ok()?.trim().parse::<u64>().ok();
        for (limit, used) in [("max_referenced", "referenced"), ("max_exclusive", "exclusive")] {
            let Some(limit) = read(limit).filter(|limit| *limit > 0) else { continue };
            let taken = ["rsv_data", "rsv_meta_prealloc", "rsv_meta_pertrans", used].into_iter().filter_map(read);
            (free, size) = (free.min(taken.fold(limit, u64::saturating_sub)), size.min(limit));
        }
    }
    Some((free, size))
}

/// Finds the quota of a btrfs subvolume in sysfs, because `statvfs` ignores it. A node must not reach that quota: even
/// overwriting fails there, and a write to a mapped file raises `SIGBUS`.
fn btrfs_quota_group(path: &Path, fsid: u64) -> Option<PathBuf> {
    const BTRFS_MAGIC: u32 = 0x9123_683e;
    rustix::fs::statfs(path).ok().filter(|stat| stat.f_type as u32 == BTRFS_MAGIC)?;
    std::fs::read_dir("/sys/fs/btrfs").ok()?.flatten().find_map(|file_system| {
        let uuid = u128::from_str_radix(&file_system.file_name().to_str()?.replace('-', ""), 16).ok()?;
        // btrfs derives `f_fsid` from both halves of its UUID and the id of the subvolume.
        let subvolume = (uuid >> 64) as u64 ^ uuid as u64 ^ fsid.rotate_left(32);
        Some(file_system.path().join(format!("qgroups/0_{subvolume}"))).filter(|group| group.exists())
    })
}
