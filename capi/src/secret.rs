//! Creates secrets and tokens.

use std::ffi::c_char;

use raftify_engine::transport::{new_secret, new_tokens};

use crate::config::{ConfigHandle, copy};
use crate::error::{ErrorObject, raftify_status};
use crate::panic::catch;
use crate::pointer::{call, finish, hand_out_text, text};

/// Generates a secret for a cluster. Give every node the same one, as "secret" or in RAFTIFY_SECRET.
///
/// out: receives ASCII text, NUL-terminated; owned, free with raftify_string_free.
/// out_len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT. Since: 0.10.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_secret_new(
    out: *mut *mut c_char,
    out_len: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: each pointer is NULL or writable (preface of the header).
    unsafe { finish(catch(|| hand_out_text(out, out_len, new_secret)), error) }
}

/// Creates a token, with which a client has one role. Its holder can neither derive another token nor act
/// as a node. It is valid for as long as the nodes have its secret.
///
/// config: borrowed for the call. It names the secret, or else the environment variables do. With several
///   secrets, the result has a token for each, separated by commas.
/// role: "admin", "client" or "read-only"; borrowed for the call.
/// out, out_len, error: as for raftify_secret_new.
/// Threads: any. Blocks: while it reads "secret_file". Errors: INVALID_ARGUMENT, INVALID_CONFIG (no usable
///   secret), FORKED. Since: 0.10.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_token_new(
    config: *const ConfigHandle,
    role: *const c_char,
    role_len: usize,
    out: *mut *mut c_char,
    out_len: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(config, error, |config| {
            let role = text(role, role_len, "role")?;
            hand_out_text(out, out_len, || new_tokens(&copy(config).config.credentials, role))
        })
    }
}
