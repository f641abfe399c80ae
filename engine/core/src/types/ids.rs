//! The ids of nodes.

/// The id of a node. It is above 0, and never reused within a cluster.
pub type NodeId = u64;
