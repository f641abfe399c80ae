//! Random numbers from the operating system.

use crate::cluster::Uid;
use crate::error::{Error, ErrorCode, Result};

pub fn random_u64() -> Result<u64> {
    getrandom::u64()
        .map_err(|e| Error::not_done(ErrorCode::Internal, format!("cannot get random numbers from the system: {e}")))
}

pub fn random_uid() -> Result<Uid> {
    Ok(Uid((u128::from(random_u64()?) << 64) | u128::from(random_u64()?)))
}
