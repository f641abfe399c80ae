//! The check that two nodes run the same kind of state machine, such as a database and not a counter.

use crate::types::config::{language_name, Config};
use crate::types::wire::Hello;

/// Rejects a peer that announces another `store_kind`. A node that announces none is compatible with any.
pub(crate) fn check(config: &Config, hello: &Hello) -> Option<String> {
    let (ours, theirs) = (config.store_kind.as_str(), hello.store_kind.as_str());
    if ours == theirs || ours.is_empty() || theirs.is_empty() {
        return None;
    }
    // Sorting gives both nodes the same message, so that each reports it only once.
    let mut named = [(hello.to, language_name(ours)), (hello.node_id, language_name(theirs))];
    named.sort_unstable();
    let [(one, its), (other, others)] = named;
    Some(format!(
        "node {one} runs {its}, but node {other} runs {others}; give every member the same `store` argument, or \
         with raftify_cli serve, use --sql on every node or on none"
    ))
}
