//! The passes of a cluster of one (S47, checked replay).

use crate::Core;
use crate::test_cores::lone_leader;
use crate::types::machine::{MachineAnswer, MachineRequest};
use crate::types::verification::SliceDigest;

/// Runs the node for ten seconds, and returns how many slices it has hashed.
fn run(core: &mut Core) -> usize {
    let mut slices = 0;
    for _ in 0..100 {
        core.begin_turn(core.local.now + 100_000, 0);
        core.tick();
        let actions = core.poll();
        if let Some(write) = actions.writes.last() {
            core.written(write.number);
        }
        for request in actions.machine {
            match request {
                MachineRequest::Digest { id, .. } => {
                    slices += 1;
                    core.machine_answer(MachineAnswer::Digested { id, digest: SliceDigest::default() });
                }
                MachineRequest::Apply(batch) => {
                    let outcomes = batch.entries.iter().map(|entry| (entry.index, Ok(Vec::new()))).collect();
                    core.machine_answer(MachineAnswer::Applied { id: batch.id, outcomes });
                }
                other => panic!("{other:?}"),
            }
        }
    }
    slices
}

#[test]
fn s47_a_single_node_with_a_fingerprint_hashes_each_new_state_once() {
    let mut core = lone_leader();
    core.local.config.digest_version = 1;
    assert_eq!(run(&mut core), 0, "nothing would record the hashes");

    core.local.config.code = "fingerprint".into();
    assert_eq!(run(&mut core), 1);
    let last_index = core.consensus.last_index();
    assert_eq!((run(&mut core), core.consensus.last_index()), (0, last_index), "an idle node writes nothing");

    core.propose(vec![(1, "command".into())], None);
    assert_eq!(run(&mut core), 1);
}
