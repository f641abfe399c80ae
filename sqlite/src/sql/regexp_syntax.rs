//! Parses the patterns of `REGEXP`: Python's syntax, without backreferences and lookaround.

use std::sync::LazyLock;

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};

use super::error::{Error, Result};

const MAX_PATTERN_CHARACTERS: usize = 10_000;
const MAX_NESTING: usize = 40;
const MAX_QUANTIFIER_BYTES: usize = 16;

static WORD: LazyLock<ClassUnicode> = LazyLock::new(|| unicode_class(r"[\p{L}\p{N}_]"));
static DIGIT: LazyLock<ClassUnicode> = LazyLock::new(|| unicode_class(r"\p{Nd}"));

fn unicode_class(pattern: &str) -> ClassUnicode {
    match regex_syntax::parse(pattern).map(|hir| hir.into_kind()) {
        Ok(HirKind::Class(Class::Unicode(class))) => class,
        _ => ClassUnicode::empty(),
    }
}

fn has(class: &ClassUnicode, char: char) -> bool {
    let ranges = class.ranges();
    ranges.get(ranges.partition_point(|range| range.end() < char)).is_some_and(|range| range.start() <= char)
}

pub fn is_word(char: char) -> bool {
    has(&WORD, char)
}

fn only(mut chars: impl Iterator<Item = char>) -> Option<char> {
    chars.next().filter(|_| chars.next().is_none())
}

pub struct CharacterSet {
    ranges: ClassUnicode,
    /// The letters of classes such as `\d`.
    classes: Vec<char>,
    ignores_case: bool,
    is_negated: bool,
}

impl CharacterSet {
    pub fn contains(&self, char: char) -> bool {
        let is_in_class = |name: &char| {
            let found = match name.to_ascii_lowercase() {
                'd' => has(&DIGIT, char),
                's' => char.is_whitespace() || matches!(char, '\x1c'..='\x1f'),
                _ => is_word(char),
            };
            found == name.is_ascii_lowercase()
        };
        let other_cases = || [only(char.to_lowercase()), only(char.to_uppercase())].into_iter().flatten();
        let found = has(&self.ranges, char)
            || (self.ignores_case && other_cases().any(|char| has(&self.ranges, char)))
            || self.classes.iter().any(is_in_class);
        found != self.is_negated
    }
}

#[derive(Clone, Copy)]
pub enum Assertion {
    Start,
    End,
    LineStart,
    LineEnd,
    /// The end, or a newline before it.
    LastLineEnd,
    Boundary(bool),
}

pub enum Node {
    /// A character of the set with this index.
    Character(usize),
    Assertion(Assertion),
    Alternatives(Vec<Vec<Node>>),
    Repetition {
        node: Box<Node>,
        least: u64,
        most: Option<u64>,
    },
}

#[derive(Clone, Copy)]
enum Item {
    Character(char),
    Class(char),
}

/// Returns the error for a pattern, which it quotes as Python's `ascii` does.
pub fn invalid(pattern: &str, problem: &str) -> Error {
    let start: String = pattern.chars().take(60).collect();
    let quote = if start.contains('\'') && !start.contains('"') { '"' } else { '\'' };
    let escape = |char: char| match char {
        '\\' | '\t' | '\n' | '\r' => char.escape_default().to_string(),
        _ if char == quote => format!("\\{char}"),
        ' '..='~' => char.to_string(),
        '\0'..='\u{ff}' => format!("\\x{:02x}", u32::from(char)),
        '\u{100}'..='\u{ffff}' => format!("\\u{:04x}", u32::from(char)),
        _ => format!("\\U{:08x}", u32::from(char)),
    };
    let shown: String = start.chars().map(escape).collect();
    Error::not_supported(format!(
        "the REGEXP pattern {quote}{shown}{quote} {problem}; use a simpler pattern, LIKE or GLOB"
    ))
}

pub fn parse(text: &str) -> Result<(Node, Vec<CharacterSet>)> {
    if text.chars().count() > MAX_PATTERN_CHARACTERS {
        return Err(invalid(text, "is too large"));
    }
    let (flags, rest) = (text.strip_prefix("(?").and_then(|rest| rest.split_once(')')))
        .filter(|(flags, _)| !flags.is_empty() && flags.chars().all(|flag| "ims".contains(flag)))
        .unwrap_or(("", text));
    let mut parser = Parser { text, rest, flags, sets: Vec::new() };
    let root = parser.alternatives(0)?;
    if !parser.rest.is_empty() {
        return parser.fail("has an unbalanced parenthesis");
    }
    Ok((root, parser.sets))
}

/// Splits `*`, `+`, `?` or `{m,n}` off a pattern, and returns its bounds.
fn quantifier(pattern: &str) -> Option<(u64, Option<u64>, &str)> {
    let mut chars = pattern.chars();
    let (least, most, rest) = match chars.next()? {
        '*' => (0, None, chars.as_str()),
        '+' => (1, None, chars.as_str()),
        '?' => (0, Some(1), chars.as_str()),
        '{' => {
            let (inside, rest) = chars.as_str().split_once('}').filter(|(inside, _)| !inside.is_empty())?;
            let (low, high) = inside.split_once(',').unwrap_or((inside, inside));
            low.bytes().chain(high.bytes()).all(|byte| byte.is_ascii_digit()).then_some(())?;
            (low.parse().unwrap_or(0), high.parse().ok(), rest)
        }
        _ => return None,
    };
    Some((least, most, rest.strip_prefix('?').unwrap_or(rest)))
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    flags: &'a str,
    sets: Vec<CharacterSet>,
}

impl Parser<'_> {
    fn fail<T>(&self, problem: &str) -> Result<T> {
        Err(invalid(self.text, problem))
    }

    fn position(&self) -> usize {
        self.text.chars().count() - self.rest.chars().count()
    }

    fn skip(&mut self, start: &str) -> bool {
        self.rest.strip_prefix(start).map(|rest| self.rest = rest).is_some()
    }

    fn alternatives(&mut self, depth: usize) -> Result<Node> {
        if depth > MAX_NESTING {
            return self.fail("is nested too deeply");
        }
        let (mut branches, mut branch) = (Vec::new(), Vec::new());
        while !self.rest.is_empty() && !self.rest.starts_with(')') {
            if self.skip("|") {
                branches.push(std::mem::take(&mut branch));
            } else if let Some(assertion) = self.assertion() {
                branch.push(Node::Assertion(assertion));
            } else {
                let atom = self.atom(depth)?;
                branch.push(self.repeated(atom)?);
            }
        }
        branches.push(branch);
        Ok(Node::Alternatives(branches))
    }

    fn assertion(&mut self) -> Option<Assertion> {
        let is_multiline = self.flags.contains('m');
        let assertions = [
            ("^", if is_multiline { Assertion::LineStart } else { Assertion::Start }),
            ("$", if is_multiline { Assertion::LineEnd } else { Assertion::LastLineEnd }),
            (r"\A", Assertion::Start),
            (r"\Z", Assertion::End),
            (r"\b", Assertion::Boundary(true)),
            (r"\B", Assertion::Boundary(false)),
        ];
        assertions.into_iter().find(|(text, _)| self.skip(text)).map(|(_, assertion)| assertion)
    }

    fn repeated(&mut self, node: Node) -> Result<Node> {
        let Some((least, most, rest)) = quantifier(self.rest) else { return Ok(node) };
        if self.rest.len() - rest.len() > MAX_QUANTIFIER_BYTES {
            return self.fail("is too large");
        }
        if most.is_some_and(|most| most < least) {
            return self.fail("has a repetition whose maximum is below its minimum");
        }
        self.rest = rest;
        Ok(Node::Repetition { node: Box::new(node), least, most })
    }

    fn opens_group(&mut self) -> bool {
        let is_name = |name: &str| {
            name.starts_with(|first: char| !first.is_ascii_digit())
                && name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_')
        };
        let named = self.rest.strip_prefix("(?P<").and_then(|rest| rest.split_once('>'));
        if let Some((_, rest)) = named.filter(|(name, _)| is_name(name)) {
            self.rest = rest;
            return true;
        }
        self.skip("(?:") || (!self.rest.starts_with("(?") && self.skip("("))
    }

    fn atom(&mut self, depth: usize) -> Result<Node> {
        if self.opens_group() {
            let node = self.alternatives(depth + 1)?;
            return if self.skip(")") { Ok(node) } else { self.fail("has an unbalanced parenthesis") };
        }
        if self.rest.starts_with('(') || quantifier(self.rest).is_some() {
            return self.fail(&format!("has invalid or unsupported syntax at position {}", self.position()));
        }
        let (mut ranges, mut classes, is_negated) =
            (Vec::new(), Vec::new(), self.rest.starts_with('.') || self.rest.starts_with("[^"));
        if self.skip(".") {
            ranges.extend((!self.flags.contains('s')).then(|| ClassUnicodeRange::new('\n', '\n')));
        } else {
            let is_set = self.skip("[^") || self.skip("[");

            loop {
                let first = self.item()?;
                let is_range = is_set && self.rest.len() > 1 && !self.rest.starts_with("-]") && self.skip("-");
                match (first, if is_range { self.item()? } else { first }) {
                    (Item::Character(first), Item::Character(last)) if first <= last => {
                        ranges.push(ClassUnicodeRange::new(first, last));
                    }
                    (Item::Class(name), _) if !is_range => classes.push(name),
                    _ => return self.fail(&format!("has an invalid range before position {}", self.position())),
                }
                if !is_set || self.skip("]") {
                    break;
                }
            }
        }
        classes.sort_unstable();
        classes.dedup();
        let (ranges, ignores_case) = (ClassUnicode::new(ranges), self.flags.contains('i'));
        self.sets.push(CharacterSet { ranges, classes, ignores_case, is_negated });
        Ok(Node::Character(self.sets.len() - 1))
    }

    fn next(&mut self) -> Result<char> {
        let mut chars = self.rest.chars();
        let Some(char) = chars.next() else { return self.fail("is incomplete") };
        self.rest = chars.as_str();
        Ok(char)
    }

    fn item(&mut self) -> Result<Item> {
        let char = self.next()?;
        if char != '\\' {
            return Ok(Item::Character(char));
        }
        Ok(Item::Character(match self.next()? {
            name @ ('d' | 's' | 'w' | 'D' | 'S' | 'W') => return Ok(Item::Class(name)),
            'a' => '\x07',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            name if name.is_ascii_alphanumeric() => {
                let split = self.rest.split_at_checked(if name == 'x' { 2 } else { 4 });
                let is_hex = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_hexdigit());
                let Some((digits, rest)) = split.filter(|(digits, _)| matches!(name, 'x' | 'u') && is_hex(digits))
                else {
                    return self.fail(&format!("has the unsupported escape \\{name}"));
                };
                self.rest = rest;
                // No text contains a surrogate, so the character before them is as good a bound for a range.
                u32::from_str_radix(digits, 16).ok().and_then(char::from_u32).unwrap_or('\u{d7ff}')
            }
            other => other,
        }))
    }
}
