//! What a program learns about the other members.

use std::ptr::null;

use serde_json::{Value, json};

use crate::common::*;

fn next_notice(rig: &mut Rig, event: &str) -> Value {
    loop {
        match rig.notices.pop_front() {
            Some(notice) if notice["event"] == event => return notice,
            Some(_) => {}
            None => rig.turn(),
        }
    }
}

#[test]
fn a_member_that_stops_and_returns_causes_two_notices() {
    let mut one = Rig::new();
    let mut two = Rig::new();
    let addrs = [one.addr.clone(), two.addr.clone()];
    one.open_member(1, &addrs, null());
    two.open_member(2, &addrs, null());
    while next_notice(&mut one, "leader_changed")["leader_id"].is_null() {}

    two.stop();
    let notice = next_notice(&mut one, "member_unreachable");
    assert_eq!((&notice["node_id"], &notice["addr"]), (&json!(2), &json!(two.addr)));
    assert!(notice["reason"].is_string());

    two.open_member(2, &addrs, null());
    let notice = next_notice(&mut one, "member_reachable");
    assert_eq!(notice, json!({"event": "member_reachable", "node_id": 2, "addr": two.addr}));
    one.stop();
    two.stop();
}
