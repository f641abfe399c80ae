//! State digests: the digest that a state machine returns.

use std::ffi::c_char;
use std::time::Duration;

use raftify_engine::Result;
use raftify_engine::machine::MachineAnswer;
use raftify_engine::verification::{DigestPart, SliceDigest};

use crate::error::{ErrorObject, raftify_status};
use crate::machine::DigestWriter;
use crate::node::NodeHandle;
use crate::open_requests::Kind;
use crate::pointer::{call, invalid, null, slice, words};

/// The hash of one named part of a slice, such as a table or a key.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct MachineDigestPart {
    /// The name that a report shows if nodes differ in this part: UTF-8, may be empty.
    pub label: *const c_char,
    pub label_len: usize,
    /// At most 64 bytes.
    pub hash: *const u8,
    pub hash_len: usize,
    /// Optional: the cursor of a slice that divides this part further. That slice is only requested if
    /// nodes differ in this part.
    pub finer: *const u8,
    pub finer_len: usize,
}

/// The digest of one slice of the state. Zero the struct first. The simplest digest ignores the cursor, and has
/// one part with a hash of the whole state.
///
/// A pass over the state starts with an empty cursor, and ends with a slice whose `next` is empty. All nodes hash
/// each slice at the same log index, and all get the leader's `next`. Commands run between slices, so accept any
/// earlier cursor. Limits: 8192 parts, 4096 bytes per cursor, and 1 MiB in total.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct MachineDigest {
    /// The parts, in order. They must depend only on the state and the cursor.
    pub parts: *const MachineDigestPart,
    pub count: usize,
    /// The cursor of the next slice.
    pub next: *const u8,
    pub next_len: usize,
    /// Optional: why the slice could not be hashed, as UTF-8. The node is then left out of the pass.
    pub failure: *const c_char,
    pub failure_len: usize,
    /// The fraction of the state that the pass has covered after this slice, from 0 to 1. Only for display.
    pub progress: f64,
    /// The time that hashing took, in seconds. Background checks rest for 60 times as long. In the push form,
    /// leave it at 0 to have the callback measured.
    pub seconds: f64,
    /// Nonzero if this node cannot hash the slice now, but could in another pass.
    pub abstains: i32,
    /// Must be 0.
    pub reserved: u32,
}

/// Copies a caller's digest.
///
/// SAFETY: `digest` and the pointers within it are NULL or as the preface of the header demands.
pub(crate) unsafe fn copied(digest: *const MachineDigest) -> Result<SliceDigest> {
    // SAFETY: guaranteed by the caller (see above).
    unsafe {
        let digest = digest.as_ref().ok_or_else(|| null("digest"))?;
        if digest.reserved != 0 {
            return Err(invalid("digest.reserved is not 0; zero the struct first"));
        }
        let part = |part: &MachineDigestPart| {
            Ok(DigestPart {
                label: words(part.label, part.label_len, "a part's label")?,
                hash: slice(part.hash, part.hash_len, "a part's hash")?.to_vec(),
                finer: slice(part.finer, part.finer_len, "a part's finer cursor")?.to_vec(),
            })
        };
        let cost = Duration::try_from_secs_f64(digest.seconds).unwrap_or_default();
        Ok(SliceDigest {
            index: 0,
            parts: slice(digest.parts, digest.count, "digest.parts")?.iter().map(part).collect::<Result<_>>()?,
            next: slice(digest.next, digest.next_len, "digest.next")?.to_vec(),
            permille: (digest.progress.clamp(0.0, 1.0) * 1000.0) as u32,
            cost_us: u64::try_from(cost.as_micros()).unwrap_or(u64::MAX),
            abstains: digest.abstains != 0,
            failure: Some(words(digest.failure, digest.failure_len, "digest.failure")?).filter(|text| !text.is_empty()),
        })
    }
}

/// Sets the result of the `digest` callback; to be called inside it.
///
/// digest: copied, including the data that it points to.
/// Threads: the one that runs `digest`, until it returns. Blocks: no. Errors: INVALID_ARGUMENT. Since: 0.2.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_digest_write(
    writer: *mut DigestWriter,
    digest: *const MachineDigest,
) -> raftify_status {
    let write = || -> Result<()> {
        // SAFETY: NULL, or the pointer that the callback was given, while it runs. `digest` is NULL or as the
        // preface of the header demands.
        unsafe { crate::pointer::place(writer, "writer")?.digest = Some(copied(digest)?) };
        Ok(())
    };
    // SAFETY: there is no error slot, and NULL is allowed for it.
    unsafe { crate::pointer::finish(crate::panic::catch(write), std::ptr::null_mut()) }
}

/// Answers DIGEST.
///
/// request: the record's token.
/// digest: copied, including the data that it points to.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
///   FORKED. Since: 0.2.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_digest_done(
    node: *mut NodeHandle,
    request: u64,
    digest: *const MachineDigest,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands, also those within the digest.
    unsafe {
        call(node, error, |node| {
            let digest = copied(digest)?;
            node.open().answered(request, &[Kind::Digest])?;
            node.node().answer(MachineAnswer::Digested { id: request, digest })
        })
    }
}
