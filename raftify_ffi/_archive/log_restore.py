"""Creates the directories of a new cluster from a backup and the archived entries that follow it."""

import os
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from .._checks.releases.record import record_archived_code
from .._ffi.offline import CancelFlag, rebuild_with_log


def restore_log(
    base: str | os.PathLike[str],
    log: str | os.PathLike[str],
    into: str | os.PathLike[str],
    peers: Mapping[int, str],
    *,
    node_id: int = 0,
    token: str = "",
    to_index: int | None = None,
    to_time_us: int | None = None,
    newest: tuple[int, int] = (0, 0),
) -> dict[str, Any]:
    """Like `rebuild`, but also restores the chunks in the file `log`, up to an index or a time.

    `newest` is the highest index and term in the archive, which the new cluster's fencing tokens exceed. The report adds
    `time_us`, the time of the last entry. The call blocks, and an error or Ctrl-C leaves nothing behind.
    """
    cancel = CancelFlag()
    target = (to_index, to_time_us)

    def restore() -> dict[str, Any]:
        report = rebuild_with_log(
            base, log, into, peers, node_id=node_id, token=token, target=target, newest=newest, cancel=cancel
        )
        code = report.pop("code")
        for directory in report["directories"]:
            record_archived_code(directory, code)
        return report

    # Python runs signal handlers only while the main thread is outside the library.
    with ThreadPoolExecutor(1, "raftify-call") as thread:
        try:
            return thread.submit(restore).result()
        finally:
            cancel.set()
