//! Cancelling a long offline operation from another thread.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::{Error, ErrorCode, Result};

/// A flag that ends the operation once it is set. The default never does.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cancel<'a>(pub Option<&'a AtomicBool>);

impl Cancel<'_> {
    pub(super) fn check(self) -> Result<()> {
        match self.0.is_some_and(|flag| flag.load(Ordering::Relaxed)) {
            true => Err(Error::not_done(ErrorCode::Closed, "the operation was cancelled")),
            false => Ok(()),
        }
    }
}
