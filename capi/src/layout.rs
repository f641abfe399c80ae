//! Sizes and offsets of the public structs, for bindings that declare them by hand or at run time.

use std::mem::offset_of;

use crate::pointer::slice_mut;
use crate::{Entry, Event, Machine, MachineDigest, MachineDigestPart, MachineOutcome, MemberChange, Peer, Proposal};

macro_rules! layout {
    ($type:ty: $($field:ident)*) => {
        &[size_of::<$type>(), $(offset_of!($type, $field)),*]
    };
}

/// The struct layouts, indexed by `which`. Add new ones only at the end.
const LAYOUTS: [&[usize]; 9] = [
    layout!(Event: token index term data len source kind status count reserved),
    layout!(Entry: index term time_us offset len wanted token),
    layout!(Proposal: token data len),
    layout!(Peer: id addr addr_len),
    layout!(MemberChange: kind reserved id addr addr_len),
    layout!(Machine: struct_size reserved user_data apply snapshot restore destroy query state_size frees_space digest),
    layout!(MachineOutcome: index data len failed reserved),
    layout!(MachineDigestPart: label label_len hash hash_len finer finer_len),
    layout!(MachineDigest: parts count next next_len failure failure_len progress seconds abstains reserved),
];

/// Returns the size and field offsets of a public struct in this build, so that bindings can check their
/// own declarations. `which` is 0: raftify_event, 1: raftify_entry, 2: raftify_proposal,
/// 3: raftify_peer, 4: raftify_member_change, 5: raftify_machine, 6: raftify_outcome,
/// 7: raftify_digest_part, 8: raftify_digest.
///
/// out: borrowed for the call; receives up to `capacity` numbers: the size, then the offset of each
///   field in declaration order.
/// Returns: the total count of numbers, or 0 if there is no such struct.
/// Threads: any. Blocks: no. Errors: none; if `out` is NULL, nothing is written. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_struct_layout(which: u32, out: *mut usize, capacity: usize) -> usize {
    let Some(layout) = usize::try_from(which).ok().and_then(|which| LAYOUTS.get(which)) else { return 0 };
    // SAFETY: NULL, or room for `capacity` numbers (preface of the header). The slice is no longer
    // than that, nor than the layout itself.
    if let Ok(out) = unsafe { slice_mut(out, capacity.min(layout.len()), "out") } {
        for (to, from) in out.iter_mut().zip(layout.iter()) {
            *to = *from;
        }
    }
    layout.len()
}
