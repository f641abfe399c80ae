//! The paths of the gRPC methods, and the limits that both sides of a connection know.

use std::time::Duration;

use crate::error::ErrorCode;

/// HTTP paths of the gRPC service's methods.
pub const PEER: &str = "/raftify.v1.Raft/Peer";
pub const SNAPSHOT: &str = "/raftify.v1.Raft/Snapshot";
pub const CALL: &str = "/raftify.v1.Raft/Call";
pub const CALLS: &str = "/raftify.v1.Raft/Calls";
pub const BACKUP: &str = "/raftify.v1.Raft/Backup";
pub const LOG: &str = "/raftify.v1.Raft/Log";

/// Metadata key on a failed call. Its value is the [`ErrorCode`] of a request that was rejected before it reached
/// the driver.
pub const REFUSED: &str = "raftify-refused";

/// Size limit, in bytes, of all messages except frames, calls and answers to calls.
pub const SMALL: usize = 1 << 20;

/// Size limit, in bytes, of one `Calls` message. Larger calls use the `Call` method, which reserves budget before
/// it allocates memory.
pub const CALLS_MESSAGE: usize = 64 << 10;

/// Maximum number of in-flight calls per connection.
pub const OPEN_CALLS: usize = 4096;

/// Limit in bytes of the control lane's queue, on each side.
pub const CONTROL_BYTES: usize = 8 << 20;

/// Returns the status for a call that was rejected before it reached the driver.
pub fn refuse(code: ErrorCode, message: &str) -> tonic::Status {
    let mut status = tonic::Status::failed_precondition(message);
    status.metadata_mut().insert(REFUSED, (code as i32).into());
    status
}

/// Bytes in one chunk of a snapshot or a backup.
pub const CHUNK: usize = 256 << 10;

/// The maximum interval between the keepalives that a node sends while a transfer waits for it.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
