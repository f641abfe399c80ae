"""Restarts a durable store that a known bug of an older release made diverge (S17 divergence).

The engine does not start such a store. If the store recognises the command, it saves its state and empties itself. The
node then rebuilds the state, and serves nothing until the command has the majority's outcome.
"""

from dataclasses import dataclass
from pathlib import Path

from .._apply.faults import LocalFault
from .._errors import RaftError, StateDiverged
from .._ffi.offline import inspect
from .._model.store_interface import Store
from .._util.threads import in_thread


@dataclass(frozen=True)
class Rebuild:
    #: The command at which the node diverged, and the path of the state that it had.
    index: int
    backup: Path

    @classmethod
    async def begin(cls, store: Store, directory: str | None, index: int | None) -> Rebuild | None:
        """Saves and empties the store, or returns None if it must stay as it is."""
        if store.reset_diverged is None or directory is None or index is None:
            return None
        report = await in_thread(lambda: inspect(directory, index, 1))
        if report["snapshot"] is not None and report["snapshot"]["index"] >= index:
            return None  # the snapshot has diverged too
        backup = Path(directory, "backups", f"diverged-at-{index}.db")
        found = [one["data"] for one in report["entries"] if (one["index"], one["kind"]) == (index, "command")]
        return cls(index, backup) if found and await store.reset_diverged(bytes.fromhex(found[0]), backup) else None

    def __str__(self) -> str:
        return f"diverged at index {self.index}, so it rebuilds its state; its earlier state is in {self.backup}"

    def explain(self, error: RaftError, fault: BaseException | None) -> RaftError:
        """Replaces an error that advises another rebuild, which would not help."""
        if not (isinstance(fault, LocalFault) or (isinstance(error, StateDiverged) and error.index == self.index)):
            return error
        return StateDiverged(
            f"this node diverged at index {self.index}, and the state that it has rebuilt from its log also differs "
            f"from the majority's. Its earlier state is in {self.backup}, and may have acknowledged writes that the "
            "others lack. To keep the majority's state, restart each running node with trailing_entries = 0, and run "
            "`raftify_cli snapshot create ADDR` for it. Then start this node with a new id and an empty store, and "
            "run `raftify_cli member replace ADDR OLD_ID NEW_ID NEW_ADDR`",
            committed=None,
            index=self.index,
            path=str(self.backup),
        )
