"""What runs a class and compares its releases, for nodes and the testing tools."""

from ..machine.inactive_fields import inactive_fields
from ..machine.machine import Machine, machine_of
from ..machine.queries import answer_local_query
from ..releases.comparison import Comparison, Release, release_of, unused_upgrade
from ..releases.hashing.code_hashes import DEFAULT_PREFIX, Fingerprint, hook_name, shown_name
from ..releases.hashing.fingerprint import fingerprint_of
from ..size.estimate import TIME_SHARE, StateSize
from ..versions.preflight import needs_carry_over
from ..versions.schema import Change, listed

__all__ = [
    "DEFAULT_PREFIX",
    "TIME_SHARE",
    "Change",
    "Comparison",
    "Fingerprint",
    "Machine",
    "Release",
    "StateSize",
    "answer_local_query",
    "fingerprint_of",
    "hook_name",
    "inactive_fields",
    "listed",
    "machine_of",
    "needs_carry_over",
    "release_of",
    "shown_name",
    "unused_upgrade",
]
