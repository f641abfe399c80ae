//! Random numbers from the operating system.

use crate::cluster::Uid;
use crate::error::{Error, ErrorCode, Result};

pub fn random_u64() -> Result<u64> {
    getrandom::u64().map_err(failure)
}

pub fn random_uid() -> Result<Uid> {
    Ok(Uid((u128::from(random_u64()?) << 64) | u128::from(random_u64()?)))
}

/// Returns enough bytes for a key.
pub fn random_bytes() -> Result<[u8; 32]> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(failure)?;
    Ok(bytes)
}

fn failure(error: getrandom::Error) -> Error {
    Error::not_done(ErrorCode::Internal, format!("cannot get random numbers from the system: {error}"))
}
