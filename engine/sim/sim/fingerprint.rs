//! A hash of all the actions of all cores in a run. A refactoring of the core must not change it.

use std::fmt::{self, Write};
use std::hash::{DefaultHasher, Hasher};

use prost_raft::Message as _;
use raftify_core::{Actions, PeerMessage};

/// Comparable only between builds of the same Rust version.
#[derive(Default)]
pub struct Fingerprint(DefaultHasher);

impl Write for Fingerprint {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.write(text.as_bytes());
        Ok(())
    }
}

impl Fingerprint {
    /// Adds the result of one poll. Raft's messages count in their encoding, and the rest in its debug format.
    pub fn add(&mut self, now: u64, node: u64, actions: &mut Actions) {
        self.0.write_u64(now);
        self.0.write_u64(node);
        let messages = std::mem::take(&mut actions.messages);
        for outbound in &messages {
            self.0.write_u64(outbound.to);
            match &outbound.body {
                PeerMessage::Raft(message) => self.0.write(&message.encode_to_vec()),
                PeerMessage::Append(append) => {
                    self.0.write(&raft::eraftpb::Message::from(append.received()).encode_to_vec());
                }
                other => write!(self, "{other:?}").unwrap(),
            }
        }
        write!(self, "{actions:?}").unwrap();
        actions.messages = messages;
    }

    pub fn finish(&self) -> u64 {
        self.0.finish()
    }
}
