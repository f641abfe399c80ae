"""What a machine may use of the node that runs it."""

from typing import Any, NamedTuple

from ..._model.sizes import DEFAULT_MAX_PROPOSAL_BYTES
from ..definition.signature import wrong_call
from .checkpoints import ReplayChecks
from .code_checks import CodeChecks
from .mistake_checks import MistakeChecks


class LoggedActivation(NamedTuple):
    position: int
    #: The hash of the version. It is empty if the entry has none.
    hash: str


class MachineHost:
    """This base class is the host of a machine that has no node. `_node/classes/class_host.py` has that of a node."""

    code_checks = CodeChecks()
    replay_checks = ReplayChecks()
    mistake_checks = MistakeChecks()
    max_proposal_size = DEFAULT_MAX_PROPOSAL_BYTES

    def repair_index(self) -> int:
        """Returns the `repair_index` of the state's id (`state_id.py`). Any thread may call it."""
        return 0

    def active_format(self) -> int:
        """Returns the cluster's library format, which may be newer than that of the last command. 1 if it is unknown."""
        return 1

    async def activation_of(self, version: int, index: int) -> LoggedActivation | None:
        """Returns the entry that made this version active. It precedes `index` if that repeats a failed activation.

        It is None if the host has no log.
        """
        return None

    def answer_admin_query(self, source: Any, data: bytes) -> bytes:
        """Answers a query that starts with `ADMIN_PREFIX`, from a `QuerySource`. Any thread may call it."""
        raise wrong_call("only a running node answers the library's queries for admins")

    def report_query_error(self, error: Exception) -> None:
        """Called with the exception from a query of the node's own application. Any thread may call it."""

    def report_command_error(self, error: BaseException) -> None:
        """Called on the leader with the exception that has rejected a datastore's command."""

    def save_schema(self, stored: Any) -> None:
        """Called with a datastore's `StoredSchema` when the node has caught up, and whenever that changes."""

    def report_schema_conflict(self, text: str) -> None:
        """Called with the reason why this release cannot use a part of a datastore, or with `""` if it can use all."""

    def report_duplicates(self, text: str) -> None:
        """Called with the existing duplicates in a datastore's unique indexes, or with `""` if there are none."""

    def enforce_derived_quotas(self) -> None:
        """Called when the state has become a datastore, whose leader can tell which commands add nothing (S28)."""

    def refresh_quota(self) -> None:
        """Passes the cluster's current quota to `StateSize.set_limit`."""

    def note_prefix_quota(self, prefix: str, quota: int | None, index: int) -> None:
        """Called with a prefix, its new quota, and the index of the latest change to any of them."""
