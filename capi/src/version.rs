//! Version numbers, which a binding checks before it makes any other call.

use std::ffi::c_char;

/// The ABI version. A program compiled against this header works with a library that reports the same
/// ABI version, and is of this release or a later one. Older releases lack some functions; see "Since".
pub const RAFTIFY_ABI_VERSION: u32 = 1;

/// The major version of this header. Use the three version numbers to check at compile time which
/// functions and constants exist. raftify_version returns the version of the loaded library.
pub const RAFTIFY_VERSION_MAJOR: u32 = 0;
/// The minor version of this header.
pub const RAFTIFY_VERSION_MINOR: u32 = 10;
/// The patch version of this header.
pub const RAFTIFY_VERSION_PATCH: u32 = 0;

/// Returns the ABI version of the loaded library. Compare it with the header's `RAFTIFY_ABI_VERSION`
/// before any other call.
///
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub extern "C" fn raftify_abi_version() -> u32 {
    RAFTIFY_ABI_VERSION
}

/// Returns the version of the loaded library as a human-readable string, such as "0.10.0".
///
/// Returns: a static, NUL-terminated string; do not free it.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub extern "C" fn raftify_version() -> *const c_char {
    concat!(env!("CARGO_PKG_VERSION"), "\0").as_ptr().cast()
}

/// Returns 1 if the loaded library is a development build, which is not optimised, and otherwise 0.
///
/// Threads: any. Blocks: no. Errors: none. Since: 0.5.0.
#[unsafe(no_mangle)]
pub extern "C" fn raftify_is_development_build() -> u32 {
    cfg!(debug_assertions).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_has_the_version_of_the_crate() {
        let numbers = [RAFTIFY_VERSION_MAJOR, RAFTIFY_VERSION_MINOR, RAFTIFY_VERSION_PATCH];
        assert_eq!(numbers.map(|number| number.to_string()).join("."), env!("CARGO_PKG_VERSION"));
    }
}
