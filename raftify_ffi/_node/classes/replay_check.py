"""Checks that another release replays the log to the state that the node had (S47, checked replay).

The node compares the hashes during its replay. If a difference would be refused, a dry run comes
first, before the engine opens the directory. Then a refused release has not served, voted or
written anything. If it cannot run, the node serves and stores no state until its replay has passed.
"""

import asyncio
import gc
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Final

from msgspec.structs import replace

from ..._apply.decimal_context import DecimalContext
from ..._apply.global_settings import SettingsTracker
from ..._apply.replies import text_of
from ..._bridge.recording import Recording, recorded
from ..._checks.releases.dry_run import first_difference
from ..._checks.releases.hash_comparison import CannotCheck, HashComparison, ReplayDifference
from ..._checks.releases.policy import Action, Likeness, Occasion, Pair
from ..._checks.releases.replay_reports import difference_text, unchecked_text
from ..._checks.releases.state_hashes import STATE_HASHES_FILE, HashedSlice, ReleaseIds, StateHashes
from ..._classes.host.checkpoints import ReplayChecks
from ..._classes.host.findings import Findings
from ..._errors import RaftError, StorageError, WrongDirectory
from ..._ffi.offline import inspect
from ..._machine.base import Machine
from ..._model.digests import StateDigest
from ..._model.reentrancy import enter_store
from ..._util.allocator import release_free_memory
from ..._util.cancel_scope import cancel_all
from ..._util.threads import in_thread
from ..running import RunningNode
from .changed_code import CodeWatch
from .hash_writer import HashWriter
from .own_replay import OwnReplayCheck

_CLOSE_POLL_INTERVAL_S: Final = 0.05
_DIFFERENCE_REPORT: Final = "differing replay"
_UNCHECKED_REPORT: Final = "unchecked replay"


class ReplayCheck(ReplayChecks):
    """Compares a replay with the hashes of earlier runs, and records those of this run."""

    def __init__(self, node: RunningNode, machine: Machine, code: CodeWatch) -> None:
        """Blocks on disk I/O."""
        self._node = node
        self._machine = machine
        self._code = code
        self._release = ReleaseIds.of(code.release)

        file = code.directory / STATE_HASHES_FILE
        self._hashes = StateHashes.read(file)
        self.writer = HashWriter(node, self._hashes, file)
        #: The hashes that wait for the result of their pass, if it may hold this node back (S48, canary).
        #: After a crash before that mark is durable, recorded ones would get the rollback refused.
        self._pending: StateHashes | None = None

        #: The index of the snapshot that the state is restored from.
        self._restored_index = 0
        #: The end of the log at this start. It is read only if there are hashes to check.
        self._last_index = 0
        self._slices = self._slices_to_check()
        self._comparison = HashComparison(machine, self._slices)
        #: Takes the place of that comparison if no other release has recorded hashes.
        self._own_replay: OwnReplayCheck | None = None
        if any(one.is_last for one in self._slices):
            code.replayed.set_checked_index(self._slices[0].index)
        #: The index at which other hashes were reported, or 0.
        self._differing_index = 0
        #: The end of the entries that were reported as unchecked, or 0.
        self._unchecked_until = 0
        #: Whether the dry run has failed for a reason that need not affect the node's own replay.
        self._lacks_dry_run = False

    def _pair(self, other: ReleaseIds) -> Pair:
        previous = self._code.record.previous
        if previous is not None and previous.id == other.id:
            return self._code.policy.pair(previous)  # it also names its Python
        return self._code.policy.pair(self._code.record.with_known_source(other.release()))

    def _slices_to_check(self) -> list[HashedSlice]:
        passes = [one for one in self._hashes.passes() if self._pair(one[0].release).likeness is Likeness.DIFFERENT]
        if not passes:
            return []

        try:
            report = inspect(self._code.directory, limit=0)
        except OSError, StorageError:
            return []  # the engine reports what is wrong with the directory
        if report.get("is_state_invalid"):
            return []  # a snapshot will replace the state that was hashed (S48, canary)

        self._restored_index = (report["snapshot"] or {}).get("index", 0)
        self._last_index = report["last_index"]
        return self._slices_after_snapshot(passes)

    def _slices_after_snapshot(self, passes: list[list[HashedSlice]]) -> list[HashedSlice]:
        slices = []
        for one in passes:
            if one[0].index > self._restored_index and one[0].digest_version == self._machine.digest_version:
                slices += one
        return slices

    # ---- before the engine opens the directory -----------------------------------------------------------------------

    @property
    def needs_dry_run(self) -> bool:
        releases = {one.release for one in self._slices}
        return any(self._pair(one).decide(Occasion.DIFFERING_REPLAY) is Action.REFUSE for one in releases)

    def settings(self) -> dict[str, object]:
        """Returns the engine's settings."""
        if not self.needs_dry_run:
            return {}
        return {"code_checked_at": min(self._slices[-1].index, self._last_index)}

    async def dry_run(self, is_closed: Callable[[], bool]) -> None:
        """Raises `WrongDirectory` if this release must not replay the log."""
        text = "replaying the log up to index %d on a copy of the state, because another release has applied it"
        self._node.log.warning(text, self._slices[-1].index)

        # A task of its own keeps the commands from changing the context of this one.
        task = asyncio.create_task(self._replay_on_copy())
        try:
            while not task.done():
                if is_closed():
                    raise self._node.closed_during_startup()
                await asyncio.wait([task], timeout=_CLOSE_POLL_INTERVAL_S)
        finally:
            await cancel_all([task])

        # The node may have no memory for two states.
        gc.collect()
        release_free_memory()

        difference = task.result()
        if difference is not None:
            self._judge(difference)

    async def _replay_on_copy(self) -> ReplayDifference | None:
        enter_store()
        DecimalContext().enter()
        SettingsTracker().start()

        try:
            with ExitStack() as files:
                recording = await self._copy_log(files)
                return await first_difference(self._machine.blank_copy(), recording, self._slices)
        except Exception as error:  # only other hashes are evidence against a release
            self._node.log.warning("the dry run failed, so only the node's own replay is checked: %s", text_of(error))
            self._lacks_dry_run = not isinstance(error, CannotCheck)
            return None

    async def _copy_log(self, files: ExitStack) -> Recording:
        """Prefers the node's own disk, because the temporary directory is often in memory."""
        directory = self._code.directory

        def copy() -> Recording:
            with suppress(OSError, StorageError):
                return files.enter_context(recorded(directory, as_at_start=True, copy_to=directory))
            return files.enter_context(recorded(directory, as_at_start=True))

        return await in_thread(copy)

    def _judge(self, difference: ReplayDifference) -> None:
        pair = self._pair(difference.recorded.release)
        action = pair.decide(Occasion.DIFFERING_REPLAY)
        text = difference_text(difference, pair, action, self._restored_index)
        if action is Action.REFUSE:
            raise WrongDirectory(text)

        self._code.set_report(_DIFFERENCE_REPORT, text, is_error=action is Action.REPORT)
        if action is Action.REPORT:
            self._differing_index = difference.recorded.index
        else:
            self._hashes.clear()

    # ---- while the node runs -----------------------------------------------------------------------------------------

    def begin(self, snapshot_index: int, findings: Findings) -> None:
        """Called when the engine has opened the directory, before anything is applied."""
        self._restored_index = snapshot_index
        if not self._slices:
            passes = self._hashes.passes()
            own = [one for one in passes if self._pair(one[0].release).likeness is not Likeness.DIFFERENT]
            self._own_replay = OwnReplayCheck(self._machine, self._slices_after_snapshot(own), findings)
            self._comparison = self._own_replay.comparison
        self.is_comparing = self._comparison.next_index is not None

    @property
    def may_refuse_state(self) -> bool:
        """Whether a difference would still stop the node, and no dry run has looked for one."""
        return self._lacks_dry_run and self.is_comparing

    @property
    def has_rewritten_history(self) -> bool:
        """Whether the state may differ from what was acknowledged, and the previous release could still restore it."""
        replayed = self._code.replayed
        if self._is_after_snapshot(replayed.unchecked_until):
            return True
        if self._differing_index:
            return self._is_after_snapshot(self._differing_index)
        return replayed.has_rewritten_history

    def _is_after_snapshot(self, index: int) -> bool:
        if not index:
            return False
        try:
            return self._node.native.status().snapshot_index < index
        except RaftError:  # it has stopped
            return True

    def is_checkpoint(self, index: int) -> bool:
        next_index = self._comparison.next_index
        return next_index is not None and index >= next_index

    async def check_state_at(self, index: int) -> None:
        if self._own_replay is not None:
            await self._own_replay.check_state_at(index)
            self.is_comparing = self._comparison.next_index is not None
            return

        restored_index = self._restored_index
        try:
            difference = await self._comparison.compare(index)
        except Exception as error:
            self._end_comparison()
            self._code.replayed.set_checked_index(self._restored_index)
            self._report_unchecked(restored_index + 1, f"the check failed ({text_of(error)})")
            return

        if difference is not None and restored_index == self._restored_index:
            self._judge(difference)
            self.writer.write_soon()
        if difference is not None or self._comparison.next_index is None:
            self._end_comparison()

    def _end_comparison(self) -> None:
        self._comparison.cancel()
        self.is_comparing = False

    def note_restore(self, index: int) -> None:
        """Called when the engine asks for the restore of a snapshot."""
        if index <= self._restored_index:
            return
        self._restored_index = index
        if self._code.record.is_restored:
            return  # the snapshot is that of this node's own replay

        self._end_comparison()
        self._code.replayed.set_checked_index(index)
        self._differing_index = 0
        self._code.set_report(_DIFFERENCE_REPORT, "", is_error=True)
        self._code.set_report(_UNCHECKED_REPORT, "", is_error=False)

    def note_replayed(self, index: int) -> None:
        if self._code.replayed.is_unchecked(index) and not self._unchecked_until:
            self._report_unchecked(index, "no recorded comparison of the whole state follows them")

    def _report_unchecked(self, first_index: int, reason: str) -> None:
        self._unchecked_until = max(self._code.replays_until, self._machine.index)
        text = unchecked_text(first_index, self._unchecked_until, reason)
        self._code.set_report(_UNCHECKED_REPORT, text, is_error=False)

    def record_digest(self, cursor: bytes, digest: StateDigest) -> None:
        if not cursor:
            self._begin_pass()
        hashes = self._pending or self._hashes

        # The hashes of a mere replay, or of a rewritten state, would count against the release that is right.
        has_own_entries = self._machine.index > max(self._restored_index, self._code.replays_until)
        if not has_own_entries or self.has_rewritten_history:
            hashes.abandon_pass()
            return

        hashed = HashedSlice.of(self._release, self._machine, cursor, digest)
        if hashed is not None:
            hashes.add(replace(hashed, unchecked_until=self._unchecked_until))
            self.writer.write_soon()

    def _begin_pass(self) -> None:
        self.record_compared_pass()
        if not self._code.may_be_canary():
            self._pending = None
        elif self._pending is None:
            self._pending = StateHashes()

    def record_compared_pass(self) -> None:
        """Records the pending pass once it has compared this node, unless that could still hold it back."""
        if self._pending is None:
            return
        try:
            status = self._node.native.status()
        except RaftError:  # it has stopped
            return

        result = status.verification.last
        if status.canary is not None or result is None or self._node.node_id not in result.compared:
            return
        if status.verification.differences:  # without a majority, a later pass decides
            return

        for hashed in self._pending.take_compared_pass(result.started_index, result.finished_index):
            self._hashes.add(hashed)
        self.writer.write_soon()
