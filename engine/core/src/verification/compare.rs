//! Finds the first difference between the digests of one slice, and merges the results of passes.

use std::collections::BTreeMap;

use crate::types::cluster::NodeId;
use crate::types::verification::{Difference, DigestPart, Group};

/// The maximum number of differences that the cluster state keeps.
pub(super) const MAX_DIFFERENCES: usize = 16;
/// The maximum length of a label or a reason in a report, in characters.
const MAX_TEXT_CHARS: usize = 256;

/// Makes a state machine's text safe for logs and terminals, and limits its length.
pub(crate) fn printable(text: &str) -> String {
    let escaped = |c: char| if c.is_control() { c.escape_default().collect() } else { vec![c] };
    text.chars().flat_map(escaped).take(MAX_TEXT_CHARS).collect()
}

/// Returns the first difference between the nodes' parts, and the cursor that examines it more closely.
pub(super) fn first_difference(index: u64, digests: &[(NodeId, &[DigestPart])]) -> Option<(Difference, Vec<u8>)> {
    let longest = digests.iter().map(|(_, parts)| parts.len()).max()?;
    let groups_at = |position: usize| {
        let mut groups: BTreeMap<Option<(&str, &[u8])>, Vec<NodeId>> = BTreeMap::new();
        for (node, parts) in digests {
            let content = parts.get(position).map(|part| (part.label.as_str(), part.hash.as_slice()));
            groups.entry(content).or_default().push(*node);
        }
        (groups.len() > 1).then_some((position, groups))
    };
    let (position, groups) = (0..longest).find_map(groups_at)?;
    // A part that one node lacks shifts that node's later parts. Name the missing part, not its successor.
    let candidates = || digests.iter().filter_map(|(_, parts)| parts.get(position));
    let missing = |part: &&DigestPart| digests.iter().any(|(_, parts)| parts.iter().all(|p| p.label != part.label));
    let part = candidates().find(missing).or_else(|| candidates().next())?;
    let mut groups: Vec<Group> = groups.into_values().map(|nodes| Group { nodes }).collect();
    groups.sort_by_key(|group| (std::cmp::Reverse(group.nodes.len()), group.nodes.first().copied()));
    Some((Difference { label: printable(&part.label), index, groups }, part.finer.clone()))
}

/// Returns the differences to keep: those that a pass has `found`, and the `known` ones that it could not
/// refute. It refutes one if it has `compared` a node of each group that still has a member.
pub(super) fn merged(
    found: &[Difference],
    known: &[Difference],
    compared: &[NodeId],
    is_member: impl Fn(NodeId) -> bool,
) -> Vec<Difference> {
    let stands = |difference: &&Difference| {
        let groups = || difference.groups.iter().filter(|group| group.nodes.iter().any(|node| is_member(*node)));
        let unchecked = groups().any(|group| !group.nodes.iter().any(|node| compared.contains(node)));
        groups().count() > 1 && unchecked && !found.iter().any(|new| new.is_like(difference))
    };
    found.iter().chain(known.iter().filter(stands)).take(MAX_DIFFERENCES).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares nodes 1, 2, … whose parts are written as `label=hash`, separated by spaces.
    fn compare(nodes: &[&str]) -> Option<(String, Vec<Vec<NodeId>>)> {
        let part = |text: &str| {
            let (label, hash) = text.split_once('=').unwrap();
            DigestPart { label: label.into(), hash: hash.into(), finer: Vec::new() }
        };
        let parts: Vec<Vec<DigestPart>> =
            nodes.iter().map(|text| text.split_whitespace().map(part).collect()).collect();
        let digests: Vec<(NodeId, &[DigestPart])> = (1..).zip(parts.iter().map(Vec::as_slice)).collect();
        let (found, _) = first_difference(9, &digests)?;
        Some((found.label, found.groups.into_iter().map(|group| group.nodes).collect()))
    }

    #[test]
    fn s25_the_first_differing_part_is_named_with_its_nodes() {
        let named =
            |label: &str, groups: &[&[NodeId]]| Some((label.into(), groups.iter().map(|g| g.to_vec()).collect()));
        assert_eq!(compare(&["a=1 b=2", "a=1 b=2"]), None);
        assert_eq!(compare(&["", ""]), None);
        assert_eq!(compare(&["a=1 b=3", "a=1 b=2", "a=1 b=2"]), named("b", &[&[2, 3], &[1]]));
        assert_eq!(compare(&["a=1", "a=2", "a=3"]), named("a", &[&[1], &[2], &[3]]));
        assert_eq!(compare(&["a=1 c=3", "a=1 b=2 c=3"]), named("b", &[&[1], &[2]]), "the missing part");
        assert_eq!(compare(&["a=1", "a=1 z=9"]), named("z", &[&[1], &[2]]), "an extra part at the end");
        assert_eq!(compare(&["a=1 b=2", "b=2 a=1"]), named("a", &[&[1], &[2]]), "another order");
        assert_eq!(compare(&["\u{1b}[2J=1", "\u{1b}[2J=2"]), named("\\u{1b}[2J", &[&[1], &[2]]));
    }

    #[test]
    fn s25_a_difference_stands_until_each_of_its_groups_is_compared_or_gone() {
        let groups = vec![Group { nodes: vec![1, 2] }, Group { nodes: vec![3] }];
        let known = [Difference { label: "a".into(), index: 5, groups }];
        for (compared, removed, stands) in
            [(&[1, 2][..], 0, true), (&[3], 0, true), (&[1, 3], 0, false), (&[], 3, false), (&[], 2, true)]
        {
            let kept = merged(&[], &known, compared, |node| node != removed);
            assert_eq!(kept.len(), usize::from(stands), "{compared:?}, {removed}");
        }
        assert_eq!(merged(&known, &known, &[], |_| true), known, "it is listed once");
    }
}
