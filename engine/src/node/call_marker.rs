//! The memory in which a state machine says which call it is running (S27, prepare step).
//!
//! It is written before every command, where even a function call from Python would be too costly. The driver reads it
//! once per tick, without a lock. A torn read is harmless, because only a value that lasts for many ticks has an effect.

use std::sync::atomic::{AtomicU8, Ordering};

use crate::prepare::RunningCall;

pub const CALL_MARKER_BYTES: usize = 128;

/// Holds the batch's id as a `u64` and the call's position as a `u32`, both little-endian, and then its name, which
/// is padded with zeros.
#[repr(transparent)]
pub struct CallMarker([AtomicU8; CALL_MARKER_BYTES]);

impl Default for CallMarker {
    fn default() -> Self {
        CallMarker([const { AtomicU8::new(0) }; CALL_MARKER_BYTES])
    }
}

impl CallMarker {
    /// Returns the last call that has begun, which may have ended.
    pub(super) fn read(&self) -> Option<RunningCall> {
        let bytes = self.0.each_ref().map(|byte| byte.load(Ordering::Relaxed));
        let (batch, rest) = bytes.split_first_chunk()?;
        let (position, rest) = rest.split_first_chunk()?;
        let name = rest.split(|byte| *byte == 0).next().filter(|name| !name.is_empty())?;
        Some(RunningCall {
            batch: u64::from_le_bytes(*batch),
            position: usize::try_from(u32::from_le_bytes(*position)).ok()?,
            name: String::from_utf8_lossy(name).into_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_ends_at_its_padding_or_with_the_marker() {
        let marker = CallMarker::default();
        assert_eq!(marker.read(), None);

        for (name, expected) in [("Shop.order".to_owned(), "Shop.order".to_owned()), ("x".repeat(200), "x".repeat(116))]
        {
            let bytes = [&7u64.to_le_bytes()[..], &2u32.to_le_bytes(), name.as_bytes()].concat();
            marker.0.iter().zip(bytes).for_each(|(place, byte)| place.store(byte, Ordering::Relaxed));
            assert_eq!(marker.read(), Some(RunningCall { batch: 7, position: 2, name: expected }));
        }
    }
}
