//! The language runtimes of the members' state machines. Results can differ between runtime versions: for
//! example, Python 3.12 changed the value of `sum([0.1] * 10)`. Members announce their runtime in the
//! handshake. A mismatch is reported but not rejected, because runtimes are also upgraded one node at a time.

use std::collections::BTreeMap;

use super::table::PeerTable;
use crate::local::Local;
use crate::types::cluster::NodeId;
use crate::types::ids::nodes;

/// Describes which members run which language, if they differ. Members that announce none are omitted.
pub(crate) fn languages(local: &Local, peers: &PeerTable) -> Option<String> {
    let mut spoken: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for id in local.cluster.member_ids() {
        let language =
            if id == local.id { Some(&local.config.language) } else { peers.info(id).map(|it| &it.language) };
        if let Some(language) = language.filter(|language| !language.is_empty()) {
            spoken.entry(language).or_default().push(id);
        }
    }
    let run = |ids: &[NodeId]| if ids.len() == 1 { "runs" } else { "run" };
    let parts: Vec<String> =
        spoken.iter().map(|(language, ids)| format!("{} {} {language}", nodes(ids), run(ids))).collect();
    (parts.len() > 1).then(|| parts.join(" and "))
}

#[cfg(test)]
mod tests {
    use super::languages;
    use crate::peers::handshake_tests::stranger;
    use crate::test_cores::leader;
    use crate::types::cluster::Uid;
    use crate::types::wire::Hello;

    #[test]
    fn members_whose_languages_differ_are_named_and_those_that_say_none_are_not() {
        let mut core = leader(3, true);
        core.local.config.language = "Python 3.11".into();
        for (second, third, says) in [
            ("", "", None),
            ("Python 3.11", "", None),
            ("Python 3.11", "Python 3.12", Some("nodes 1, 2 run Python 3.11 and node 3 runs Python 3.12")),
            ("Python 3.12", "Python 3.12", Some("node 1 runs Python 3.11 and nodes 2, 3 run Python 3.12")),
            ("", "Ru\nby", Some("node 1 runs Python 3.11 and node 3 runs Ruby")),
        ] {
            for (id, language) in [(2, second), (3, third)] {
                core.receive_hello(&Hello { to: 1, language: language.into(), ..stranger(id, Some(Uid(9))) });
            }
            assert_eq!(core.status().languages.as_deref(), says);
            assert_eq!(core.hello(2).language, "Python 3.11");
        }
        core.receive_hello(&Hello { to: 1, language: "Go".into(), ..stranger(9, Some(Uid(9))) });
        assert!(!languages(&core.local, &core.peers).unwrap().contains("Go"), "only members count");
    }
}
