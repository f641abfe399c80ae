//! The only error type of the crate. An error says what happened, whether the command is in the
//! log, and what the caller needs in order to act.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::types::key_text;

/// Declares [`ErrorCode`], and derives the list of codes and their names.
macro_rules! error_codes {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// The kind of a failure. The numbers are part of the C ABI (`RAFTIFY_ERR_*`): never reuse one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(i32)]
        pub enum ErrorCode {
            $($(#[$doc])* $name = $number,)*
        }

        impl ErrorCode {
            pub const ALL: [ErrorCode; [$($number),*].len()] = [$(Self::$name),*];

            /// The name used in JSON and in log lines.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            /// The same name with a trailing NUL, for C.
            pub fn c_name(self) -> &'static str {
                match self {
                    $(Self::$name => concat!(stringify!($name), "\0"),)*
                }
            }
        }
    };
}

error_codes! {
    InvalidConfig = -1,
    InvalidArgument = -2,
    NotLeader = -3,
    /// The deadline passed, and nothing was ever sent to a leader.
    NoLeader = -4,
    Overloaded = -5,
    ProposalTooLarge = -6,
    LeadershipLost = -7,
    Timeout = -8,
    /// The state machine raised an exception on this command. The outcome is the same on every
    /// node.
    ApplyFailed = -9,
    /// The command is committed, but its result is lost: a snapshot overtook it, or the result of an earlier
    /// attempt is no longer cached.
    ResultLost = -10,
    SnapshotFailed = -11,
    StateDiverged = -12,
    Membership = -13,
    Removed = -14,
    Storage = -15,
    DiskFull = -16,
    CorruptData = -17,
    WrongDirectory = -18,
    DirectoryInUse = -19,
    FormatTooNew = -20,
    ConnectionFailed = -21,
    Tls = -22,
    ClusterMismatch = -23,
    Closed = -24,
    Forked = -25,
    Internal = -26,
    Reentrant = -27,
    /// The state machine itself failed, not the command. This stopped its node.
    MachineFailed = -28,
    /// The client's session has expired. Whether an earlier attempt applied the command can no longer be
    /// determined; `committed` describes only this attempt.
    SessionExpired = -29,
    /// Members were restored from older copies of their directories, and a majority continued without entries
    /// that this node knows to be committed (S21, older copies).
    HistoryLost = -30,
    /// The role in the caller's certificate does not allow the request (S32, roles).
    PermissionDenied = -34,
    /// The state has reached its quota, and the command does not free space (S28, state quota).
    QuotaExceeded = -36,
}

impl ErrorCode {
    pub fn from_i32(code: i32) -> Option<Self> {
        Self::ALL.into_iter().find(|c| *c as i32 == code)
    }
}

/// Whether the command of a failed call is in the log (S15, three outcomes).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Committed {
    /// The command is permanently in the log.
    Yes,
    /// The command is not in the log and never will be, so it is safe to retry.
    No,
    /// The command may or may not be in the log.
    Unknown,
}

impl Committed {
    /// Combines the outcomes of two attempts at one command. If one is unknown and the other not committed,
    /// the result is still unknown.
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Yes, _) | (_, Self::Yes) => Self::Yes,
            (Self::Unknown, _) | (_, Self::Unknown) => Self::Unknown,
            (Self::No, Self::No) => Self::No,
        }
    }
}

/// A failure: its code, a human-readable message (what failed, why, and what to do next), and the details
/// that a caller needs in order to act.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub code: ErrorCode,
    pub message: String,
    pub committed: Committed,
    /// The leader's id and address, when this node is not the leader.
    pub leader: Option<(u64, String)>,
    /// The file or directory that the error is about.
    pub path: Option<PathBuf>,
    /// The log index that the error is about.
    pub index: Option<u64>,
    /// The configuration field that the error is about.
    pub field: Option<String>,
    /// Whether a retry would fail in the same way, as long as nothing else changes.
    pub lasting: bool,
    /// Whether the call has waited behind other work until shortly before its deadline (S39, admission).
    pub overloaded: bool,
}

/// Marks an [`Error::overload_timeout`] in rejection entries and between processes, where an error is a code and a
/// message. Logs store it, so it must not change.
const OVERLOAD_PREFIX: &str = "the cluster is overloaded: ";

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub fn new(code: ErrorCode, committed: Committed, message: impl Into<String>) -> Self {
        Error {
            code,
            message: message.into(),
            committed,
            leader: None,
            path: None,
            index: None,
            field: None,
            lasting: false,
            overloaded: false,
        }
    }

    /// An error that was stored in the log, or has come from another process.
    pub fn decoded(code: ErrorCode, committed: Committed, message: impl Into<String>) -> Self {
        let error = Self::new(code, committed, message);
        Error { overloaded: code == ErrorCode::Timeout && error.message.starts_with(OVERLOAD_PREFIX), ..error }
    }

    /// A failure of a command that is not in the log and never will be.
    pub fn not_done(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::new(code, Committed::No, message)
    }

    pub fn unknown(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::new(code, Committed::Unknown, message)
    }

    /// The failure of a call that has waited behind other work until shortly before its deadline (S39, admission). It
    /// is lasting, because no time is left for another attempt.
    pub fn overload_timeout(reason: impl fmt::Display) -> Self {
        let error = Self::not_done(ErrorCode::Timeout, format!("{OVERLOAD_PREFIX}{reason}"));
        Error { overloaded: true, lasting: true, ..error }
    }

    /// Whether this is an [`Error::overload_timeout`], and no earlier attempt may have taken effect.
    pub fn is_overload_timeout(&self) -> bool {
        self.overloaded && self.committed == Committed::No
    }

    /// An invalid setting. A message that quotes a key, a secret or a token is replaced.
    pub fn config(field: impl Into<String>, message: impl Into<String>) -> Self {
        let (field, message) = (field.into(), message.into());
        let message = key_text::reason_to_hide(&message).unwrap_or(&message);
        let mut error = Self::not_done(ErrorCode::InvalidConfig, format!("{field}: {message}"));
        error.field = Some(field);
        error
    }

    /// A storage failure. The text should say what was attempted, the reason, and the remedy. The
    /// path is added in front.
    pub fn storage(code: ErrorCode, path: &Path, message: impl fmt::Display) -> Self {
        let mut error = Self::not_done(code, format!("{}: {message}", path.display()));
        error.path = Some(path.to_path_buf());
        error
    }

    /// Turns an error of the operating system into a full disk, a limit of the process, or any other storage failure.
    pub fn io(path: &Path, attempted: &str, source: &std::io::Error) -> Self {
        match source.kind() {
            std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => Self::storage(
                ErrorCode::DiskFull,
                path,
                format_args!(
                    "cannot {attempted}: {source}; free space on this disk, and restart the node if it has \
                     stopped"
                ),
            ),
            std::io::ErrorKind::FileTooLarge => Self::storage(
                ErrorCode::Storage,
                path,
                format_args!("cannot {attempted}: {source}; raise the file size limit (ulimit -f)"),
            ),
            _ if is_out_of_descriptors(source) => Self::storage(
                ErrorCode::Storage,
                path,
                format_args!("cannot {attempted}: {source}{RAISE_DESCRIPTOR_LIMIT}"),
            ),
            _ => Self::storage(ErrorCode::Storage, path, format_args!("cannot {attempted}: {source}")),
        }
    }

    pub fn with_leader(mut self, leader: Option<(u64, String)>) -> Self {
        self.leader = leader;
        self
    }

    pub fn lasting(mut self) -> Self {
        self.lasting = true;
        self
    }

    pub fn with_index(mut self, index: u64) -> Self {
        self.index = Some(index);
        self
    }

    /// Combines this error's outcome with that of earlier attempts at the same session command. A rejection that is
    /// in the log holds for all of them (S27, prepare step).
    pub fn committed_after(&self, earlier: Committed) -> Committed {
        use ErrorCode::{ApplyFailed, ProposalTooLarge, QuotaExceeded, ResultLost, Timeout};
        let is_logged_rejection = self.committed == Committed::No
            && self.index.is_some()
            && matches!(self.code, ApplyFailed | ProposalTooLarge | QuotaExceeded | ResultLost | Timeout);
        if is_logged_rejection { Committed::No } else { earlier.and(self.committed) }
    }

    /// Returns this error with the outcome of all attempts. If that differs from this attempt's, the message says why.
    pub fn after_attempts(mut self, earlier: Committed) -> Self {
        let all = self.committed_after(earlier);
        if all != self.committed {
            self.message += match all {
                Committed::Yes => "; an earlier attempt was applied",
                _ => "; an earlier attempt may still be applied",
            };
            self.committed = all;
        }
        self
    }

    /// Whether a retry is safe and useful: the command is definitely not committed, and the cause may be
    /// transient.
    pub fn retryable(&self) -> bool {
        self.committed == Committed::No
            && !self.lasting
            && matches!(
                self.code,
                ErrorCode::NotLeader
                    | ErrorCode::NoLeader
                    | ErrorCode::Overloaded
                    | ErrorCode::LeadershipLost
                    | ErrorCode::Timeout
                    | ErrorCode::ConnectionFailed
                    | ErrorCode::Membership
                    | ErrorCode::Closed
            )
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code.name(), self.message)
    }
}

impl std::error::Error for Error {}

/// The next step after an error for which [`is_out_of_descriptors`] holds.
pub const RAISE_DESCRIPTOR_LIMIT: &str =
    "; raise the limit on open files (ulimit -n), or close files that the program has leaked";

/// Whether the process or the system has no free file descriptor.
pub fn is_out_of_descriptors(error: &std::io::Error) -> bool {
    // `ErrorKind` has no variant for them. The numbers are the same on every Unix.
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_survives_the_trip_over_the_border() {
        for code in ErrorCode::ALL {
            assert_eq!(ErrorCode::from_i32(code as i32), Some(code), "{}", code.name());
        }
        assert_eq!(ErrorCode::from_i32(0), None);
    }

    #[test]
    fn only_what_was_certainly_not_done_is_retryable() {
        for code in ErrorCode::ALL {
            assert!(!Error::unknown(code, "").retryable());
            assert!(!Error::new(code, Committed::Yes, "").retryable());
        }
        assert!(Error::not_done(ErrorCode::Overloaded, "").retryable());
        assert!(!Error::not_done(ErrorCode::ProposalTooLarge, "").retryable());
        assert!(Error::not_done(ErrorCode::Membership, "").retryable());
        assert!(!Error::not_done(ErrorCode::Membership, "").lasting().retryable());
    }

    #[test]
    fn a_lack_of_descriptors_names_the_limit() {
        let error = Error::io(Path::new("here"), "open it", &std::io::Error::from_raw_os_error(24));
        assert!(error.message.contains("open files") && error.message.contains("ulimit -n"), "{error}");
    }

    #[test]
    fn what_the_system_refuses_names_what_to_do() {
        use std::io::ErrorKind::{FileTooLarge, PermissionDenied, QuotaExceeded, StorageFull};
        for (kind, code, remedy) in [
            (StorageFull, ErrorCode::DiskFull, "free space on this disk"),
            (QuotaExceeded, ErrorCode::DiskFull, "free space on this disk"),
            (FileTooLarge, ErrorCode::Storage, "ulimit -f"),
            (PermissionDenied, ErrorCode::Storage, "permission denied"),
        ] {
            let error = Error::io(Path::new("here"), "write to it", &kind.into());
            assert!(
                error.message.starts_with("here: cannot write to it: ") && error.message.contains(remedy),
                "{error}"
            );
            assert_eq!((error.code, error.path.as_deref()), (code, Some(Path::new("here"))));
        }
    }
}
