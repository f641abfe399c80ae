//! Fuzz targets that check how the C ABI handles arbitrary input. See `raftify_engine::fuzzing` for how
//! to run them. Not for use by applications.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use raftify_engine::Config;
use raftify_engine::machine::{ApplyBatch, MachineRequest, Outcome};

use crate::answers::unpack;
use crate::error::{raftify_error_code, raftify_error_free, raftify_event_error};
use crate::record::{Entry, Event, Record};

/// Packs one outcome in the format of `raftify_apply_done_packed`.
pub(crate) fn packed(index: u64, failed: u32, data: &[u8]) -> Vec<u8> {
    let mut bytes = index.to_le_bytes().to_vec();
    bytes.extend(failed.to_le_bytes());
    bytes.extend(u32::try_from(data.len()).unwrap().to_le_bytes());
    bytes.extend(data);
    bytes
}

/// Checks that a buffer of packed outcomes is either accepted or rejected as a whole.
pub fn outcomes(bytes: &[u8]) {
    let Ok(outcomes) = unpack(bytes) else { return };
    let again = |(index, outcome): &(u64, Outcome)| match outcome {
        Ok(result) => packed(*index, 0, result),
        Err(text) => packed(*index, 1, text.as_bytes()),
    };
    assert_eq!(unpack(&outcomes.iter().flat_map(again).collect::<Vec<u8>>()).unwrap(), outcomes);
}

/// Checks that each entry of an APPLY record points at its command. The input is a sequence of commands,
/// each with a one-byte length prefix.
pub fn batches(bytes: &[u8]) {
    let (mut rest, mut commands) = (bytes, Vec::new());
    while let Some((len, behind)) = rest.split_first() {
        let (command, behind) = behind.split_at(behind.len().min((*len).into()));
        commands.push(command);
        rest = behind;
    }
    let record = Record::machine(9, MachineRequest::Apply(ApplyBatch::of(10, 2, &commands)));
    let event = record.event();
    assert_eq!(event.count as usize, commands.len());
    if event.len == 0 {
        return;
    }
    assert_eq!(event.data.align_offset(align_of::<Entry>()), 0);
    // SAFETY: `record` is alive, and its event gives the length of its data.
    let all = unsafe { std::slice::from_raw_parts(event.data, event.len) };
    // SAFETY: the pointer is aligned, and the buffer starts with `count` entries. Any bit pattern is a
    // valid entry.
    let table = unsafe { std::slice::from_raw_parts(event.data.cast::<Entry>(), commands.len()) };
    assert!(size_of_val(table) <= all.len());
    for ((entry, command), index) in table.iter().zip(commands).zip(10..) {
        assert_eq!((entry.index, &all[entry.offset as usize..][..entry.len as usize]), (index, command));
    }
}

/// Checks a failed record whose error payload is `bytes`.
pub fn errors(bytes: &[u8]) {
    let (data, len) = (bytes.as_ptr(), bytes.len());
    let event = Event { token: 1, index: 0, term: 0, data, len, source: 1, kind: 1, status: -8, count: 0, reserved: 0 };
    // SAFETY: `bytes` outlive the call, and the object that the call returns is freed once.
    unsafe {
        let error = raftify_event_error(&event);
        assert_eq!(raftify_error_code(error), -8);
        raftify_error_free(error);
    }
}

/// Applies settings by name. The input has one setting per line, such as `raft_addr=host:port`.
pub fn settings(bytes: &[u8]) {
    let mut config = Config::default();
    for line in String::from_utf8_lossy(bytes).lines() {
        let (name, value) = line.split_once('=').unwrap_or((line, ""));
        let _ = config.set(name, value);
    }
    let _ = raftify_engine::transport::validate(&config);
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn outcomes_are_taken_as_they_were_packed_or_refused(
            said in vec((any::<u64>(), any::<bool>(), vec(any::<u8>(), 0..40)), 0..6), cut: prop::sample::Index, strange: Vec<u8>
        ) {
            let mut bytes: Vec<u8> =
                said.iter().flat_map(|(index, failed, data)| super::packed(*index, (*failed).into(), data)).collect();
            super::outcomes(&bytes);
            prop_assert_eq!(crate::answers::unpack(&bytes).unwrap().len(), said.len());
            bytes.truncate(cut.index(bytes.len() + 1));
            super::outcomes(&bytes);
            super::outcomes(&strange);
        }

        #[test]
        fn each_command_of_a_batch_is_where_its_entry_says(bytes in vec(prop_oneof![0..20u8, any::<u8>()], 0..400)) {
            super::batches(&bytes);
        }

        #[test]
        fn any_bytes_are_an_error_with_the_status_of_their_record(bytes: Vec<u8>, text: String) {
            super::errors(&bytes);
            super::errors(text.as_bytes());
        }

        #[test]
        fn any_text_is_a_setting_or_refused(
            name in prop::sample::select(NAMES), text: String, number in -9e30..9e30f64
        ) {
            for value in [text, number.to_string(), (number as i128).to_string(), format!("{:e}", 1.0 / number)] {
                super::settings(format!("{name}={value}").as_bytes());
            }
        }
    }

    const NAMES: &[&str] = &[
        "log_dir",
        "cluster_id",
        "initial_learners",
        "listen_addr",
        "tls_cert",
        "log_engine",
        "disk_quota",
        "hung_write",
        "hung_program",
        "request_timeout",
        "conf_change_request_timeout",
        "max_proposal_size",
        "max_pending_proposals",
        "max_pending_bytes",
        "max_unapplied_entries",
        "snapshot_entries",
        "snapshot_bytes",
        "snapshot_interval",
        "trailing_entries",
        "verify_results",
        "terminate_on_remove",
        "tick_interval",
        "election_timeout",
        "heartbeat_interval",
        "election_tick",
        "heartbeat_tick",
        "min_election_tick",
        "max_election_tick",
        "check_quorum",
        "pre_vote",
        "priority",
        "max_size_per_msg",
        "max_inflight_msgs",
        "max_inflight_bytes",
        "max_uncommitted_size",
        "max_committed_size_per_ready",
    ];
}
