//! The ids of nodes.

/// The id of a node. It is above 0, and never reused within a cluster.
pub type NodeId = u64;

/// Lists nodes for a message, such as "nodes 1, 2".
pub(crate) fn nodes(ids: &[NodeId]) -> String {
    let names: Vec<String> = ids.iter().map(NodeId::to_string).collect();
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, names.join(", "))
}
