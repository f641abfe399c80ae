"""What runs a class, for nodes and the testing tools."""

from ..datastore.batch import Rejection
from ..datastore.machine import new_machine
from ..datastore.schema import Schema, differences, schema_of
from ..machine.checkpoints import ReplayChecks
from ..machine.code_checks import CodeChecks
from ..machine.host import MachineHost
from ..machine.inactive_fields import inactive_fields
from ..machine.machine import Machine
from ..machine.queries import answer_local_query
from ..size.estimate import TIME_SHARE
from ..versions.preflight import needs_carry_over
from ..versions.schema import Change

__all__ = [
    "TIME_SHARE",
    "Change",
    "CodeChecks",
    "Machine",
    "MachineHost",
    "Rejection",
    "ReplayChecks",
    "Schema",
    "answer_local_query",
    "differences",
    "inactive_fields",
    "needs_carry_over",
    "new_machine",
    "schema_of",
]
