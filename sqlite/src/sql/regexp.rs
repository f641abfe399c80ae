//! SQL's `REGEXP` operator: Python's `re.search` for the patterns that a finite automaton can match. It takes linear
//! time, and has a limit on its steps.

use std::borrow::Cow;

use super::call::Call;
use super::error::{Error, Result};
use super::msgpack::Value;
use super::regexp_syntax::{Assertion, CharacterSet, Node, invalid, is_word, parse};

/// The limit on the size of a pattern once its repetitions are expanded.
const MAX_STATES: usize = 20_000;
/// One match may visit this many states.
const MAX_STEPS: usize = 2_000_000;
const MAX_CACHED_PATTERNS: usize = 8;
/// The memory for each state of a pattern, and for each byte of its text.
const STATE_BYTES: usize = 128;
const MATCH: usize = 0;

/// Evaluates `value REGEXP pattern`.
pub fn regexp(call: &Call<'_>, pattern: Value<'_>, value: Value<'_>) -> Result<Option<bool>> {
    if pattern == Value::Null || value == Value::Null {
        return Ok(None);
    }
    // Each invalid byte becomes a character of three bytes.
    let copied = |value| match value {
        Value::Text(text) if std::str::from_utf8(text).is_err() => 3 * text.len(),
        _ => 0,
    };
    let copies = copied(pattern) + copied(value);
    call.charge(copies)?;
    let result = search(call, &text_of(pattern)?, &text_of(value)?);
    call.refund(copies);
    result.map(Some)
}

fn search(call: &Call<'_>, pattern: &str, value: &str) -> Result<bool> {
    call.check()?;
    let mut cache = call.patterns.borrow_mut();
    if let Some(found) = cache.iter().find(|one| one.text == pattern) {
        return found.search(value);
    }
    if let Some(oldest) = (cache.len() == MAX_CACHED_PATTERNS).then(|| cache.pop()).flatten() {
        call.refund(oldest.memory_bytes());
    }
    let compiled = Pattern::new(pattern)?;
    call.charge(compiled.memory_bytes())?;
    let result = compiled.search(value);
    cache.insert(0, compiled);
    result
}

/// Converts a value as Python's `str` does.
fn text_of(value: Value<'_>) -> Result<Cow<'_, str>> {
    match value {
        Value::Text(text) => Ok(String::from_utf8_lossy(text)),
        Value::Integer(number) => Ok(number.to_string().into()),
        Value::Real(number) => {
            let text = format!("{number:?}");
            let exponent = text.split_once('e').and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?)));
            Ok(exponent.map_or_else(|| text.clone(), |(digits, power)| format!("{digits}e{power:+03}")).into())
        }
        _ => Err(Error::not_supported("REGEXP does not accept blobs; use CAST(… AS TEXT)")),
    }
}

enum Condition {
    Always,
    Assertion(Assertion),
    /// Consumes a character of the set with this index.
    Character(usize),
}

pub struct Pattern {
    text: String,
    sets: Vec<CharacterSet>,
    /// The condition and the successors of each state.
    states: Vec<(Condition, Vec<usize>)>,
    start: usize,
}

impl Pattern {
    fn new(text: &str) -> Result<Pattern> {
        let (root, sets) = parse(text)?;
        let mut pattern = Pattern { text: text.into(), sets, states: vec![(Condition::Always, Vec::new())], start: 0 };
        pattern.start = pattern.compile(&root, MATCH)?;
        Ok(pattern)
    }

    fn memory_bytes(&self) -> usize {
        (self.states.len() + self.text.len()) * STATE_BYTES
    }

    fn add(&mut self, condition: Condition, successors: Vec<usize>) -> Result<usize> {
        if self.states.len() > MAX_STATES {
            return Err(invalid(&self.text, "is too large"));
        }
        self.states.push((condition, successors));
        Ok(self.states.len() - 1)
    }

    /// Adds a node before the state `following`, and returns its first state. Every node adds a state, so `MAX_STATES`
    /// also limits the time.
    fn compile(&mut self, node: &Node, following: usize) -> Result<usize> {
        match node {
            Node::Character(set) => self.add(Condition::Character(*set), vec![following]),
            Node::Assertion(assertion) => self.add(Condition::Assertion(*assertion), vec![following]),
            Node::Alternatives(branches) => {
                let mut starts = Vec::new();
                for branch in branches {
                    let start = branch.iter().rev().try_fold(following, |state, node| self.compile(node, state))?;
                    starts.push(if branches.len() > 1 { self.add(Condition::Always, vec![start])? } else { start });
                }
                self.add(Condition::Always, starts)
            }
            Node::Repetition { most: Some(0), .. } => self.add(Condition::Always, vec![following]),
            Node::Repetition { node, least, most } => {
                let mut state = following;
                if most.is_none() {
                    state = self.add(Condition::Always, vec![following])?;
                    let again = self.compile(node, state)?;
                    self.states.get_mut(state).into_iter().for_each(|(_, successors)| successors.push(again));
                }
                for _ in *least..most.unwrap_or(*least) {
                    let once = self.compile(node, state)?;
                    state = self.add(Condition::Always, vec![once, following])?;
                }
                (0..*least).try_fold(state, |state, _| self.compile(node, state))
            }
        }
    }

    fn search(&self, text: &str) -> Result<bool> {
        // For each state, the last position at which it was visited.
        let mut visited = vec![usize::MAX; self.states.len()];
        let (mut pending, mut following) = (Vec::new(), Vec::new());
        let (mut before, mut steps) = (None, 0);
        for (at, next) in text.char_indices().map(|(at, char)| (at, Some(char))).chain([(text.len(), None)]) {
            pending.push(self.start);
            pending.append(&mut following);
            while let Some(state) = pending.pop() {
                if state == MATCH {
                    return Ok(true);
                }
                let (Some(last), Some((condition, successors))) = (visited.get_mut(state), self.states.get(state))
                else {
                    continue;
                };
                if std::mem::replace(last, at) == at {
                    continue;
                }
                steps += 1;
                match condition {
                    Condition::Character(set) => {
                        if next.zip(self.sets.get(*set)).is_some_and(|(char, set)| set.contains(char)) {
                            following.extend(successors);
                        }
                    }
                    Condition::Assertion(assertion) if !holds(*assertion, before, next, at + 1 == text.len()) => {}
                    _ => pending.extend(successors),
                }
            }
            if steps > MAX_STEPS {
                return Err(invalid(&self.text, "needs more than 2,000,000 steps for one value"));
            }
            before = next;
        }
        Ok(false)
    }
}

fn holds(assertion: Assertion, before: Option<char>, next: Option<char>, is_last_byte: bool) -> bool {
    match assertion {
        Assertion::Start => before.is_none(),
        Assertion::End => next.is_none(),
        Assertion::LineStart => matches!(before, None | Some('\n')),
        Assertion::LineEnd => matches!(next, None | Some('\n')),
        Assertion::LastLineEnd => next.is_none() || (next == Some('\n') && is_last_byte),
        Assertion::Boundary(wanted) => (before.is_some_and(is_word) != next.is_some_and(is_word)) == wanted,
    }
}
