use super::*;
use crate::types::verification::{CheckRecord, Group, Repair};

const INDEX: u64 = 50;

/// Node 1's view of a cluster.
struct Case {
    cluster: ClusterState,
    members: BTreeMap<NodeId, ReleaseReport>,
    record: ReleaseRecord,
}

fn digits(text: &str) -> Vec<u64> {
    text.chars().map(|digit| digit.to_digit(10).unwrap().into()).collect()
}

/// `releases` has a digit for each node. `differences` are separated by spaces, and their groups by bars.
fn case(releases: &str, differences: &str) -> Case {
    let releases: BTreeMap<NodeId, u64> = (1..).zip(digits(releases)).collect();
    let mut cluster = ClusterState::founding(&releases.keys().map(|id| (*id, format!("host:{id}"))).collect());
    let difference = |text: &str| {
        let groups = text.split('|').map(|nodes| Group { nodes: digits(nodes) }).collect();
        Difference { label: "total".into(), index: INDEX, groups }
    };
    let differences = differences.split_whitespace().map(difference).collect();
    cluster.checks = Some(Box::new(CheckRecord { differences, ..CheckRecord::default() }));

    let report = |running| ReleaseReport { running, state_release: running, ..ReleaseReport::default() };
    let members = releases.iter().skip(1).map(|(id, release)| (*id, report(*release))).collect();
    let record = ReleaseRecord { order: vec![1, 2, 3], state_release: releases[&1], ..ReleaseRecord::default() };
    Case { cluster, members, record }
}

impl Case {
    fn facts(&self) -> Facts<'_> {
        Facts { id: 1, cluster: &self.cluster, members: self.members.clone() }
    }

    fn verdict(&self) -> Verdict {
        judge(&self.facts(), &self.record)
    }
}

fn held_by(majority: &str) -> Verdict {
    Verdict::HoldBack(InvalidState { label: "total".into(), index: INDEX, majority: digits(majority) })
}

/// The majority that outvotes node 1.
fn outvoted_by(case: &Case) -> Vec<NodeId> {
    outvoting_majority(&case.facts(), &case.record).map_or_else(Vec::new, |outvoted| outvoted.majority)
}

#[test]
fn s25_only_a_majority_of_undisputed_voters_outvotes_a_node() {
    for (name, releases, differences, expected) in [
        ("one of three", "000", "23|1", "23"),
        ("one of three, on an older release", "122", "23|1", "23"),
        ("two of five", "00000", "345|12", "345"),
        ("two of five that differ from each other", "00000", "345|1|2", "345"),
        ("one of the majority is disputed, but not needed", "00000", "2345|1 1234|5", "234"),
        ("no alarm", "000", "", ""),
        ("another node differs", "000", "12|3", ""),
        ("it was not compared", "00000", "234|5", ""),
        ("two nodes", "00", "1|2", ""),
        ("a tie", "0000", "12|34", ""),
        ("all differ", "000", "1|2|3", ""),
        ("most of those compared, but not of the voters", "00000", "23|1", ""),
        ("one of the majority differs elsewhere", "000", "23|1 12|3", ""),
        ("the majority has split since", "000", "23|1 2|3", ""),
    ] {
        assert_eq!(outvoted_by(&case(releases, differences)), digits(expected), "{name}");
    }
}

#[test]
fn s25_a_node_is_outvoted_only_for_its_current_state_and_by_current_voters() {
    let after = |change: fn(&mut Case)| {
        let mut case = case("000", "23|1");
        change(&mut case);
        outvoted_by(&case)
    };
    assert_eq!(after(|it| it.members.clear()), [2, 3], "it needs no reports");
    assert_eq!(after(|it| it.cluster.voters = vec![2, 3]), [2, 3], "a learner can be outvoted");
    assert_eq!(after(|it| it.record.received_index = INDEX - 1), [2, 3]);

    let changes: [fn(&mut Case); 6] = [
        |it| it.cluster.voters = vec![1, 2],
        |it| it.cluster.voters_outgoing = vec![1, 2],
        |it| it.members.get_mut(&2).unwrap().is_invalid = true,
        |it| it.record.received_index = INDEX,
        |it| it.record.healed_index = INDEX,
        |it| it.cluster.repair = Some(Repair { index: INDEX + 1, source: 2 }),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        assert!(after(change).is_empty(), "change {number}");
    }
}

#[test]
fn s48_only_an_agreeing_majority_on_an_earlier_release_holds_a_node_back() {
    for (name, releases, differences, expected) in [
        ("the first of three", "211", "23|1", held_by("23")),
        ("the second of five", "22111", "345|12", held_by("345")),
        ("a majority without ids", "100", "23|1", held_by("23")),
        ("two earlier releases that agree", "321", "23|1", held_by("23")),
        ("no alarm", "211", "", Verdict::Undisputed),
        ("another node differs", "211", "12|3", Verdict::Undisputed),
        ("it was not compared", "211", "2|3", Verdict::Undisputed),
        ("the old minority, or a rollback", "122", "23|1", Verdict::Undecided),
        ("between two releases", "231", "23|1", Verdict::Undecided),
        ("the second of three", "221", "23|1", Verdict::Undecided),
        ("the third of five", "22211", "45|1", Verdict::Undecided),
        ("two nodes", "21", "1|2", Verdict::Undecided),
        ("all differ", "211", "1|2|3", Verdict::Undecided),
        ("the others differ elsewhere", "211", "23|1 12|3", Verdict::Undecided),
        ("one release", "222", "23|1", Verdict::Unrelated),
    ] {
        assert_eq!(case(releases, differences).verdict(), expected, "{name}");
    }
}

#[test]
fn s48_a_difference_counts_only_if_the_upgrade_can_have_caused_it() {
    let after = |change: fn(&mut Case)| {
        let mut case = case("211", "23|1");
        change(&mut case);
        case.verdict()
    };
    assert_eq!(after(|it| it.record.since_index = INDEX), Verdict::Unrelated);
    assert_eq!(after(|it| it.record.has_unrelated_difference = true), Verdict::Unrelated);
    assert_eq!(after(|it| it.record.healed_index = INDEX), Verdict::Undisputed);
    assert_eq!(after(|it| it.cluster.repair = Some(Repair { index: INDEX + 1, source: 2 })), Verdict::Undisputed);
}

#[test]
fn s48_a_difference_from_before_the_start_counts_if_the_replaced_release_was_a_canary() {
    for (releases, expected) in [("311", held_by("23")), ("321", held_by("23")), ("322", Verdict::Unrelated)] {
        let mut case = case(releases, "23|1");
        case.record.note_writer(2, INDEX - 1);
        case.record.note_writer(3, INDEX);
        case.record.since_index = INDEX;
        assert_eq!(case.verdict(), expected, "{releases}");

        case.members.clear();
        assert_eq!(case.verdict(), Verdict::Undecided, "no member has reported its release");
    }
}

#[test]
fn s48_the_majority_consists_of_voters_that_are_known_to_be_valid() {
    let after = |change: fn(&mut Case)| {
        let mut case = case("211", "23|1");
        change(&mut case);
        case.verdict()
    };
    assert_eq!(after(|it| drop(it.members.remove(&2))), Verdict::Undecided);
    assert_eq!(after(|it| it.members.get_mut(&2).unwrap().is_invalid = true), Verdict::Undecided);
    assert_eq!(after(|it| it.cluster.voters = vec![1, 2]), Verdict::Undecided);
    assert_eq!(after(|it| it.cluster.voters_outgoing = vec![1, 2]), Verdict::Undecided);
    assert_eq!(after(|it| it.cluster.voters = vec![2, 3]), held_by("23"), "a learner can be the canary");
}

#[test]
fn s48_a_donor_has_a_state_that_the_withdrawn_release_has_not_changed() {
    for (name, releases, differences, expected) in [
        ("the majority", "211", "23|1", "23"),
        ("another node is upgraded", "221", "23|1", "3"),
        ("that node differs too", "221", "23|1 2|3", "3"),
        ("the old nodes differ", "211", "23|1 2|3", ""),
        ("one old node is outvoted", "21111", "2345|1 345|2", "345"),
        ("all are upgraded", "222", "23|1", "23"),
        ("all are upgraded, and differ", "222", "23|1 2|3", ""),
        ("they cannot send a snapshot on request", "200", "23|1", ""),
    ] {
        let case = case(releases, differences);
        assert_eq!(donors(&case.facts(), &case.record), digits(expected), "{name}");
    }
}
