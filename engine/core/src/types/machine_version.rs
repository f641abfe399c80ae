//! State machine versions (S22, versions): those that an application supports, and the one that the log has
//! activated.

use crate::types::error::{Error, Result};

/// The maximum number of versions that one application may support.
pub const MAX_KNOWN: usize = 64;

/// The first library format that has the prepare step's entries and messages.
pub const PREPARE_FORMAT: u32 = 2;
/// The first library format that has fragments.
pub const FRAGMENT_FORMAT: u32 = 3;
/// The first library format that permits the switch.
pub const SWITCH_FORMAT: u32 = 3;

/// A forwarded request to activate a version.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct VersionRequest {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    #[prost(bool, tag = "10")]
    pub is_forced: bool,
}

/// A version of the state machine, or a library format (S24, library format).
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct MachineVersion {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    /// A hash of the version's definition, which detects applications that use one number for different
    /// things. 0 if the application gives none, which matches any hash.
    #[prost(fixed64, tag = "2")]
    pub hash: u64,
    /// The index of the entry after which the version is active. 0 for a cluster's initial version, and
    /// outside the context of a log.
    #[prost(uint64, tag = "3")]
    pub since: u64,
}

impl MachineVersion {
    /// The version of a state machine that never had another one.
    pub const FIRST: MachineVersion = MachineVersion { number: 1, hash: 0, since: 0 };

    /// Whether both mean the same version.
    pub fn is(&self, other: &MachineVersion) -> bool {
        self.number == other.number && (self.hash == other.hash || self.hash == 0 || other.hash == 0)
    }
}

/// Whether an application with these versions supports this one. An application that declares none supports
/// the first.
pub fn knows(known: &[MachineVersion], version: &MachineVersion) -> bool {
    match known {
        [] => version.number == 1,
        known => known.iter().any(|one| one.is(version)),
    }
}

/// The numbers of these versions, as text.
pub fn numbers(known: &[MachineVersion]) -> String {
    let numbers: Vec<String> = known.iter().map(|version| version.number.to_string()).collect();
    match numbers.as_slice() {
        [] => "1".into(),
        [all @ .., last] if !all.is_empty() => format!("{} and {last}", all.join(", ")),
        _ => numbers.concat(),
    }
}

/// Parses an application's supported versions: comma-separated numbers, each optionally followed by a colon
/// and its hash (`1:9f3a,2:77b1`). An empty string means none.
pub fn parse(field: &str, text: &str) -> Result<Vec<MachineVersion>> {
    let refuse = |why: String| Err(Error::config(field, why));
    let mut known: Vec<MachineVersion> = Vec::new();
    for one in text.split(',').map(str::trim).filter(|_| !text.trim().is_empty()) {
        let (number, hash) = one.split_once(':').map_or((one, Ok(0)), |(n, h)| (n, u64::from_str_radix(h, 16)));
        let (Ok(number @ 1..), Ok(hash)) = (number.parse(), hash) else {
            return refuse(format!("{one:?} is not a version; use comma-separated numbers from 1"));
        };
        if known.last().is_some_and(|last| last.number >= number) {
            return refuse(format!("{text:?} has {number} out of order; list each version once, oldest first"));
        }
        known.push(MachineVersion { number, hash, since: 0 });
    }
    if known.len() > MAX_KNOWN {
        return refuse(format!(
            "{} versions exceed the limit of {MAX_KNOWN}; remove versions that no log needs any more",
            known.len()
        ));
    }
    Ok(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_names_its_versions_in_order_and_each_once() {
        let version = |number, hash| MachineVersion { number, hash, since: 0 };
        for (text, known) in
            [("", vec![]), (" ", vec![]), ("2", vec![version(2, 0)]), ("1, 2:ff", vec![version(1, 0), version(2, 255)])]
        {
            assert_eq!(parse("versions", text).unwrap(), known, "{text:?}");
        }
        let many = (1..=65).map(|n| n.to_string()).collect::<Vec<_>>().join(",");
        for text in ["0", "-1", "one", "1,,2", "2,1", "1,1", "1:", "1:xyz", "1:12345678901234567", "4294967296", &many]
        {
            assert_eq!(parse("versions", text).unwrap_err().field.as_deref(), Some("versions"), "{text:?}");
        }
    }

    #[test]
    fn a_version_is_known_by_its_number_and_by_its_hash_where_both_sides_have_one() {
        let version = |number, hash| MachineVersion { number, hash, since: 7 };
        let known = [version(1, 0), version(2, 5)];
        for (of, is) in [(version(1, 9), true), (version(2, 0), true), (version(2, 5), true), (version(2, 6), false)] {
            assert_eq!(knows(&known, &of), is, "{of:?}");
        }
        assert!(knows(&[], &version(1, 9)) && !knows(&[], &version(2, 0)) && !knows(&known, &version(3, 0)));
        assert_eq!([numbers(&[]), numbers(&known[..1]), numbers(&known)], ["1", "1", "1 and 2"]);
    }
}
