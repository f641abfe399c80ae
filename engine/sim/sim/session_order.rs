//! Checks that a command is never applied after one of the same session that was issued once the
//! first had ended for its caller, by cancellation or deadline for example.

use std::collections::BTreeMap;

use super::units::Place;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sender {
    /// One process of a member. Its time is a count of its commands.
    Member(Place),
    /// A client's session. Its time is `first_open`, because the real client holds new commands back
    /// until that has passed the abandoned ones.
    Client(u64),
}

/// When a command was issued and when it ended, in the time of its sender.
struct Span {
    sender: Sender,
    issued: u64,
    ended: u64,
}

#[derive(Default)]
pub struct SessionOrder {
    commands: BTreeMap<u64, Span>,
    member_time: u64,
}

impl SessionOrder {
    pub fn client_sends(&mut self, command: u64, session: u64, sequence: u64, first_open: u64) {
        let span = Span { sender: Sender::Client(session), issued: first_open, ended: sequence };
        self.commands.entry(command).or_insert(span);
    }

    pub fn member_issues(&mut self, command: u64, at: Place) {
        self.member_time += 1;
        self.commands.insert(command, Span { sender: Sender::Member(at), issued: self.member_time, ended: u64::MAX });
    }

    pub fn member_ends(&mut self, command: u64) {
        if let Some(span) = self.commands.get_mut(&command) {
            span.ended = self.member_time;
        }
    }

    /// Checks the commands, given in the order in which they were applied.
    pub fn check(&self, applied: impl Iterator<Item = u64>) {
        let mut newest = BTreeMap::new();
        for command in applied {
            let Some(span) = self.commands.get(&command) else { continue };
            let (issued, later) = newest.entry(span.sender).or_insert((0, 0));
            assert!(
                span.ended >= *issued,
                "VIOLATION: command {command} is applied after command {later}, which was issued after it had ended"
            );
            (*issued, *later) = (*issued, *later).max((span.issued, command));
        }
    }
}
