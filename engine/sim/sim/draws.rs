//! Randomness. Each purpose has its own stream of the seed, and within it each node or link has
//! one. So a change in one place leaves the others as they were (S20, separate random streams): an
//! event that is left out of a script disturbs only the nodes and links that it touches.

use std::collections::BTreeMap;

use raftify_core::Rng;

pub struct Draws {
    /// Draws the profile of the run.
    pub profile: Rng,
    /// Draws the requests of clients. It is not used when a script is replayed.
    pub clients: Rng,
    /// Draws the faults. It is not used when a script is replayed.
    pub faults: Rng,
    /// Draws the deploys of other programs. It is not used when a script is replayed.
    pub deploys: Rng,
    seed: u64,
    of: BTreeMap<(u64, u64, u64), Rng>,
}

fn stream(seed: u64, purpose: u64) -> Rng {
    Rng::new(mix(mix(0x5EED, seed), purpose))
}

impl Draws {
    pub fn new(seed: u64) -> Self {
        Draws {
            profile: stream(seed, 1),
            clients: stream(seed, 5),
            faults: stream(seed, 6),
            deploys: stream(seed, 8),
            seed,
            of: BTreeMap::new(),
        }
    }

    fn of(&mut self, purpose: u64, one: u64, other: u64) -> &mut Rng {
        let seed = self.seed;
        self.of
            .entry((purpose, one, other))
            .or_insert_with(|| Rng::new(mix(mix(mix(0x5EED, seed), purpose), one << 32 | other)))
    }

    /// Returns the stream of the link from one node to another.
    pub fn link(&mut self, from: u64, to: u64) -> &mut Rng {
        self.of(2, from, to)
    }

    /// Returns the stream for the members' reports on that link.
    pub fn reports(&mut self, from: u64, to: u64) -> &mut Rng {
        self.of(9, from, to)
    }

    pub fn disk(&mut self, node: u64) -> &mut Rng {
        self.of(3, node, 0)
    }

    pub fn machine(&mut self, node: u64) -> &mut Rng {
        self.of(4, node, 0)
    }

    /// Returns the stream of the process itself: for the times of its starts, and for its own
    /// random numbers.
    pub fn node(&mut self, node: u64) -> &mut Rng {
        self.of(7, node, 0)
    }
}

/// Draws a number from a skewed distribution: mostly near `low`, now and then far out towards
/// `high`.
pub fn skewed(rng: &mut Rng, low: u64, high: u64) -> u64 {
    let high = high.max(low);
    let near = low + (high - low) / 8;
    if rng.chance(0.9) { rng.range(low, near + 1) } else { rng.range(low, high + 1) }
}

/// Draws one of these values.
pub fn pick<T: Copy>(rng: &mut Rng, of: &[T]) -> T {
    of[rng.range(0, of.len() as u64) as usize]
}

pub fn mix(hash: u64, value: u64) -> u64 {
    (hash ^ value).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29) ^ value
}
