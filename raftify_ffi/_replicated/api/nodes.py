"""What runs a class, for nodes and the testing tools."""

from ..admin.reads import answer_admin_query
from ..datastore.advice import short_advice
from ..datastore.batch import Rejection
from ..datastore.digests import stored_values
from ..datastore.machine import DatastoreMachine, new_machine
from ..datastore.merging import as_recorded, merge
from ..datastore.retired import misspelled_entries
from ..datastore.schema import OwnSchema, own_schema
from ..datastore.stored_schemas import StoredSchema, stored_schema
from ..machine.checkpoints import ReplayChecks
from ..machine.code_checks import CodeChecks
from ..machine.host import LoggedActivation, MachineHost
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
    "DatastoreMachine",
    "LoggedActivation",
    "Machine",
    "MachineHost",
    "OwnSchema",
    "Rejection",
    "ReplayChecks",
    "StoredSchema",
    "answer_admin_query",
    "answer_local_query",
    "as_recorded",
    "inactive_fields",
    "merge",
    "misspelled_entries",
    "needs_carry_over",
    "new_machine",
    "own_schema",
    "short_advice",
    "stored_schema",
    "stored_values",
]
