//! Detects data from raftify-py, this library's predecessor. A new node does not start next to such data until it
//! is imported, because it would serve requests as if the data had never existed.

use std::path::Path;

use super::options::NodeOptions;
use crate::error::{Error, ErrorCode, Result};
use crate::log::files::LOG_DIR;
use crate::log::is_raftify_py;

/// Fails with import instructions if `directory` is new and raftify-py has left data for this node.
pub(super) fn reject_unimported_data(options: &NodeOptions, directory: &Path) -> Result<()> {
    if directory.join(LOG_DIR).exists() {
        return Ok(());
    }
    // raftify-py wrote to `<log_dir>/node-<id>` up to version 0.1.67, and to `log_dir` itself
    // later.
    let Some(old) = [directory, &options.config.log_dir].into_iter().find(|place| is_raftify_py(place)) else {
        return Ok(());
    };
    let above = old.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let new = above.join("imported");
    let members = match &options.peers {
        Some(peers) if peers.contains_key(&options.node_id) => {
            let pairs: Vec<String> = peers.iter().map(|(id, addr)| format!("{id}={addr}")).collect();
            format!("--peers {}", pairs.join(","))
        }
        _ => format!("--addr {}", options.raft_addr),
    };
    Err(Error::storage(
        ErrorCode::WrongDirectory,
        old,
        format_args!(
            "this directory has the node's data from raftify-py, and the node would start without it; import \
             it: raftify_cli import {} {} --id {} {members}; then start the node with log_dir={:?}. For a \
             cluster, import one node's data and start that node first; then start the others one at a time, \
             with empty directories",
            shell_quote(old),
            shell_quote(&new),
            options.node_id,
            new.display().to_string()
        ),
    ))
}

/// Quotes a path for a shell.
fn shell_quote(path: &Path) -> String {
    let text = path.display().to_string();
    let plain = |c: char| c.is_alphanumeric() || "/._-+:@%,=".contains(c);
    match !text.is_empty() && text.chars().all(plain) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::PathBuf;

    use super::*;

    const UPSTREAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/data/upstream/pairs/data.mdb");

    fn refused(log_dir: PathBuf, peers: Option<&[u64]>) -> Option<String> {
        let peers = peers.map(|ids| ids.iter().map(|id| (*id, format!("h:{id}"))).collect::<BTreeMap<_, _>>());
        let config = crate::Config { log_dir, ..Default::default() };
        let options = NodeOptions { config, node_id: 1, raft_addr: "h:1".into(), peers, machine_applied: None };
        let error = reject_unimported_data(&options, &super::super::open::directory(&options)).err()?;
        assert_eq!(error.code, ErrorCode::WrongDirectory);
        Some(error.message)
    }

    #[test]
    fn no_node_begins_beside_the_data_that_raftify_py_left_for_it() {
        let root = tempfile::tempdir().unwrap();
        let logs = root.path().join("my logs");
        let node = logs.join("node-1");
        std::fs::create_dir_all(&node).unwrap();
        assert_eq!(refused(logs.clone(), None), None);
        std::fs::copy(UPSTREAM, node.join("data.mdb")).unwrap();
        // The place that version 0.1.67 used, and that of 0.1.78.
        for log_dir in [&logs, &node] {
            let said = refused(log_dir.clone(), Some(&[1, 2])).unwrap();
            let command = format!(
                "raftify_cli import '{}' '{}' --id 1 --peers 1=h:1,2=h:2;",
                node.display(),
                logs.join("imported").display()
            );
            assert!(said.contains(&command), "{said}\nlacks {command}");
        }
        assert!(refused(logs.clone(), None).unwrap().contains("--id 1 --addr h:1;"));
        assert_eq!(refused(root.path().into(), None), None, "another log_dir");
        std::fs::create_dir_all(node.join("node-1/log")).unwrap();
        assert_eq!(refused(node, None), None, "one that was begun before, or imported there");
    }

    #[test]
    fn another_programs_database_in_the_log_dir_is_in_nobodys_way() {
        let root = tempfile::tempdir().unwrap();
        for content in [&b""[..], b"entries meta", &std::fs::read(UPSTREAM).unwrap()[..9000], &[0x5a; 9000]] {
            std::fs::write(root.path().join("data.mdb"), content).unwrap();
            assert_eq!(refused(root.path().into(), None), None);
        }
    }
}
