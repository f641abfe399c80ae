//! What a leader remembers about the forwards that it has received: their numbers, so that it accepts each only once
//! (S15, three outcomes), and its answers, so that it can repeat any answer that was lost with a stream.

use std::collections::VecDeque;

use crate::clock::Micros;
use crate::known_bugs::{self, Bug};
use crate::types::cluster::NodeId;
use crate::types::wire::{Forward, ForwardAnswer};

/// How many starts of each other node are remembered.
const STARTS_KEPT: usize = 8;
/// The limit on the answers that are kept for one node, apart from the newest.
const MAX_ANSWER_BYTES: usize = 4 << 20;

/// One process of a node that has sent forwards.
#[derive(Default)]
struct Sender {
    node: NodeId,
    start: u64,
    newest: u64,
    /// The recent answers, oldest first, each with the time when it was sent.
    answers: VecDeque<(Micros, ForwardAnswer)>,
    bytes: usize,
}

fn size_of_answer(answer: &ForwardAnswer) -> usize {
    size_of::<ForwardAnswer>().saturating_add(prost::Message::encoded_len(answer))
}

impl Sender {
    /// Drops the oldest answer while `is_dropped` holds for the bytes of all answers and the time of that one.
    fn drop_answers_while(&mut self, is_dropped: impl Fn(usize, Micros) -> bool) {
        while let Some((_, oldest)) = self.answers.front().filter(|(at, _)| is_dropped(self.bytes, *at)) {
            self.bytes = self.bytes.saturating_sub(size_of_answer(oldest));
            self.answers.pop_front();
        }
    }
}

/// The senders, oldest start first.
#[derive(Default)]
pub(crate) struct AcceptedForwards(VecDeque<Sender>);

impl AcceptedForwards {
    fn sender(&mut self, node: NodeId, start: u64) -> Option<&mut Sender> {
        self.0.iter_mut().find(|sender| (sender.node, sender.start) == (node, start))
    }

    /// Records a forward. Returns false for a duplicate, and for one that a later forward has overtaken.
    pub fn accept(&mut self, node: NodeId, forward: &Forward) -> bool {
        if self.sender(node, forward.start).is_none() {
            self.add_sender(node, forward.start);
        }
        let Some(sender) = self.sender(node, forward.start) else { return false };
        if forward.number <= sender.newest && !known_bugs::on(Bug::TakesForwardsTwice) {
            return false;
        }
        sender.newest = forward.number;
        true
    }

    fn add_sender(&mut self, node: NodeId, start: u64) {
        let starts = self.0.iter().filter(|sender| sender.node == node).count();
        if let Some(oldest) = self.0.iter().position(|sender| sender.node == node).filter(|_| starts >= STARTS_KEPT) {
            self.0.remove(oldest);
        }
        self.0.push_back(Sender { node, start, ..Sender::default() });
    }

    /// Keeps an answer, unless it only says that the prepare step still holds a forward or has returned a request.
    pub fn keep_answer(&mut self, node: NodeId, answer: &ForwardAnswer, now: Micros) {
        let is_kept = !answer.held || answer.taken || answer.code != 0 || answer.result.is_some();
        let Some(sender) = self.sender(node, answer.start).filter(|_| is_kept) else { return };
        sender.drop_answers_while(|bytes, _| bytes > MAX_ANSWER_BYTES);
        sender.bytes = sender.bytes.saturating_add(size_of_answer(answer));
        sender.answers.push_back((now, answer.clone()));
    }

    pub fn drop_answers_before(&mut self, time: Micros) {
        self.0.iter_mut().for_each(|sender| sender.drop_answers_while(|_, at| at < time));
    }

    /// Returns the answers that this node may not have received, oldest first.
    pub fn answers_to(&self, node: NodeId) -> impl Iterator<Item = &ForwardAnswer> {
        let senders = self.0.iter().filter(move |sender| sender.node == node);
        senders.flat_map(|sender| &sender.answers).map(|(_, answer)| answer)
    }

    #[cfg(test)]
    pub fn senders(&self) -> usize {
        self.0.len()
    }
}
