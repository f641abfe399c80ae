"""What runs a class, for nodes and the testing tools. It imports nothing that only datastores need."""

from ..definition.datastore_hints import Benefit, with_hint
from ..machine.checkpoints import ReplayChecks
from ..machine.code_checks import CodeChecks
from ..machine.host import LoggedActivation, MachineHost
from ..machine.inactive_fields import inactive_fields
from ..machine.machine import Machine
from ..machine.queries import answer_local_query
from ..size.estimate import TIME_SHARE
from ..versions.schema import Change
from ..versions.sources import release_sources

__all__ = [
    "TIME_SHARE",
    "Benefit",
    "Change",
    "CodeChecks",
    "LoggedActivation",
    "Machine",
    "MachineHost",
    "ReplayChecks",
    "answer_local_query",
    "inactive_fields",
    "release_sources",
    "with_hint",
]
