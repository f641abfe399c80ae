"""What runs a class and compares its releases, for nodes and the testing tools."""

from ..._checks.mistakes.findings import Finding
from ..._checks.mistakes.replay import differing_replay
from ..._checks.releases.cluster_check import ClusterView, Outcome
from ..._checks.releases.comparison import Comparison, unused_upgrade
from ..._checks.releases.dry_run import first_difference
from ..._checks.releases.hash_comparison import CannotCheck, HashComparison, ReplayDifference
from ..._checks.releases.hashing.fingerprint import fingerprint_of
from ..._checks.releases.log_replay import LogReplay, ReplayedEntry, UnsupportedEntry
from ..._checks.releases.policy import Action, Likeness, Occasion, Pair, Policy, Verdict, listed_commands
from ..._checks.releases.record import Record, read_record, record_archived_code, record_recovered_code
from ..._checks.releases.refusals import check_directory, check_row_defaults, conflict_with_member
from ..._checks.releases.release import Announcement, Release, Start, release_of
from ..._checks.releases.replay_reports import difference_text, unchecked_text
from ..._checks.releases.reports import (
    MemberDifferences,
    ReplayedChanges,
    members_text,
    uninspectable_text,
    waiting_text,
)
from ..._checks.releases.source_reader import source_digests_of
from ..._checks.releases.source_syntax import digest_module
from ..._checks.releases.state_hashes import STATE_HASHES_FILE, HashedSlice, ReleaseIds, StateHashes
from ..machine.checkpoints import ReplayChecks
from ..machine.code_checks import CodeChecks
from ..machine.host import MachineHost
from ..machine.inactive_fields import inactive_fields
from ..machine.machine import Machine, machine_of
from ..machine.queries import answer_local_query
from ..size.estimate import TIME_SHARE
from ..versions.preflight import needs_carry_over
from ..versions.schema import Change

__all__ = [
    "STATE_HASHES_FILE",
    "TIME_SHARE",
    "Action",
    "Announcement",
    "CannotCheck",
    "Change",
    "ClusterView",
    "CodeChecks",
    "Comparison",
    "Finding",
    "HashComparison",
    "HashedSlice",
    "Likeness",
    "LogReplay",
    "Machine",
    "MachineHost",
    "MemberDifferences",
    "Occasion",
    "Outcome",
    "Pair",
    "Policy",
    "Record",
    "Release",
    "ReleaseIds",
    "ReplayChecks",
    "ReplayDifference",
    "ReplayedChanges",
    "ReplayedEntry",
    "Start",
    "StateHashes",
    "UnsupportedEntry",
    "Verdict",
    "answer_local_query",
    "check_directory",
    "check_row_defaults",
    "conflict_with_member",
    "difference_text",
    "differing_replay",
    "digest_module",
    "fingerprint_of",
    "first_difference",
    "inactive_fields",
    "listed_commands",
    "machine_of",
    "members_text",
    "needs_carry_over",
    "read_record",
    "record_archived_code",
    "record_recovered_code",
    "release_of",
    "source_digests_of",
    "unchecked_text",
    "uninspectable_text",
    "unused_upgrade",
    "waiting_text",
]
