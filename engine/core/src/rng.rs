//! A small, non-cryptographic random number generator. All randomness in the core derives from one seed,
//! which is an input.

/// SplitMix64 (Steele, Lea, Flood 2014): any seed works, and the state is a single integer.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Self {
        Rng(seed)
    }

    // Not `Iterator::next`, because the sequence is infinite.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// Returns a number from `low` up to but not including `high`, or `low` if that range is empty.
    pub fn range(&mut self, low: u64, high: u64) -> u64 {
        low.saturating_add(self.next().checked_rem(high.saturating_sub(low)).unwrap_or(0))
    }

    pub fn chance(&mut self, of: f64) -> bool {
        ((self.next() >> 11) as f64 / (1u64 << 53) as f64) < of
    }
}
