"""What runs a datastore, and answers the queries of admins."""

from ..admin.reads import answer_admin_query
from ..datastore.advice import short_advice
from ..datastore.batch import Rejection
from ..datastore.digests import stored_values
from ..datastore.machine import DatastoreMachine, new_machine
from ..datastore.merging import as_recorded, merge
from ..datastore.retired import misspelled_entries
from ..datastore.schema import OwnSchema, own_schema
from ..datastore.stored_schemas import StoredSchema, stored_schema

__all__ = [
    "DatastoreMachine",
    "OwnSchema",
    "Rejection",
    "StoredSchema",
    "answer_admin_query",
    "as_recorded",
    "merge",
    "misspelled_entries",
    "new_machine",
    "own_schema",
    "short_advice",
    "stored_schema",
    "stored_values",
]
