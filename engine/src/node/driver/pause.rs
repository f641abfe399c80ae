//! Tracks whether clients should avoid this node because its state machine is paused (S30, snapshot pauses).

/// A pause lasts until the state machine has applied the entries that were committed when it resumed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Pause {
    #[default]
    None,
    Paused,
    CatchingUpTo(u64),
}

impl Pause {
    pub fn is_announced(self) -> bool {
        self != Pause::None
    }

    /// Takes the application's setting and the log positions. Returns whether clients must be told of a change.
    pub fn update(&mut self, paused: bool, commit: u64, applied: u64) -> bool {
        let before = self.is_announced();
        *self = match *self {
            _ if paused => Pause::Paused,
            Pause::Paused if applied < commit => Pause::CatchingUpTo(commit),
            Pause::CatchingUpTo(index) if applied < index => Pause::CatchingUpTo(index),
            _ => Pause::None,
        };
        before != self.is_announced()
    }
}

#[cfg(test)]
mod tests {
    use super::Pause;

    #[test]
    fn s30_a_pause_is_announced_until_the_backlog_is_applied() {
        let mut pause = Pause::default();
        let turns = [(false, 5, 1), (true, 6, 5), (false, 9, 5), (false, 12, 8), (false, 15, 9), (false, 20, 9)];
        let announced = turns.map(|(paused, commit, applied)| {
            pause.update(paused, commit, applied);
            pause.is_announced()
        });
        assert_eq!(announced, [false, true, true, true, false, false]);
    }
}
