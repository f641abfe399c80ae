"""What a node also offers the machine of a datastore."""

from contextlib import suppress
from pathlib import Path

from ..._datastore.state.schema_file import save_schema
from ..._datastore.state.stored_schemas import StoredSchema
from ..._errors import RaftError
from ..._machine.view import QuerySource
from ..classes.class_host import ClassHost
lazy from .rehearsals import Rehearsals


class DatastoreHost(ClassHost):
    #: None unless the class has a migration.
    rehearsals: Rehearsals | None = None

    def answer_admin_query(self, source: QuerySource, data: bytes) -> bytes:
        answer = None if self.rehearsals is None else self.rehearsals.answer(data)
        return answer or super().answer_admin_query(source, data)

    def report_command_error(self, error: BaseException) -> None:
        if self._node.applier is not None:
            self._node.applier.tracebacks.report("a command", error, "Its changes were undone")

    def save_schema(self, stored: StoredSchema) -> None:
        if self._node.directory is not None:
            with suppress(OSError):  # the next start then checks its release only when it has caught up
                save_schema(Path(self._node.directory), stored)

    def report_schema_conflict(self, text: str) -> None:
        self._reports.set_notice("schema", text, is_alarm=True)

    def report_duplicates(self, text: str) -> None:
        self._reports.set_notice("duplicates", text, is_alarm=False)

    def enforce_derived_quotas(self) -> None:
        with suppress(RaftError):  # the node has stopped
            self._native.enforce_derived_quotas()
