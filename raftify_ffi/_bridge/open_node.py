"""The native call that starts a node. It reads the data directory, so it may be slow."""

import platform
import threading
from collections.abc import Mapping
from pathlib import Path

from .._capacity.plan import NodePlan
from .._ffi.config import NativeConfig
from .._ffi.event_queue import Queue
from .._ffi.node import NativeNode
from .._ffi.runtime import NativeRuntime
from .._model.config import Config, engine_settings
from .._model.peers import learners_of
from .._model.prepare import PREPARE_FORMAT
from .._model.store_interface import Store
from .stored_kind import check_directory
from .stored_version import version_settings


def language() -> str:
    """Returns the Python implementation and minor version, which members report to each other.

    Different interpreters may compute different results, for example for `sum([0.1] * 10)`.
    """
    name, (major, minor, _) = platform.python_implementation(), platform.python_version_tuple()
    return f"{'Python' if name == 'CPython' else name} {major}.{minor}"


class Opening:
    """The blocking call that starts a node, run on a worker thread. If it is abandoned, the node is freed as soon as
    it has opened.
    """

    def __init__(
        self,
        runtime: NativeRuntime,
        queue: Queue,
        config: Config,
        node_id: int,
        addr: str,
        peers: Mapping[int, str] | None,
        store: Store,
        plan: NodePlan,
        directory: Path,
        settings: Mapping[str, object],
    ) -> None:
        """`settings` holds the engine settings that come from neither `config` nor `store`."""
        self._runtime = runtime
        self._queue = queue
        self._config = config
        self._node_id = node_id
        self._addr = addr
        self._peers = peers
        self._settings = settings
        self._store = store
        self._plan = plan
        self._directory = directory

        self._abandoned = False
        self._node: NativeNode | None = None
        self._returned = threading.Event()

    def open(self) -> NativeNode:
        try:
            return self._open()
        finally:
            self._returned.set()

    def _open(self) -> NativeNode:
        config = NativeConfig(self._engine_settings())
        peers = None if self._peers is None else {node_id: str(peer) for node_id, peer in self._peers.items()}
        self._node = NativeNode.start(self._runtime, self._queue, config, self._node_id, self._addr, peers)
        if self._abandoned:
            self._node.free()
        return self._node

    def _engine_settings(self) -> dict[str, object]:
        store = self._store
        plan = self._plan.memory
        prepare = "always" if store.prepare_step else "quota" if store.quota else "never"
        settings = {
            "log_cache_size": plan.log_cache,
            "max_cached_result_bytes": plan.cached_results,
            **plan.buffer_limits(self._config.max_proposal_size),
            **engine_settings(self._config),
            **self._settings,
            "answers_queries": store.answers_queries,
            "digest_version": 0 if store.digests is None else store.digests.digest_version,
            "language": language(),
            "store_kind": store.kind,
            "format": store.format,
            "prepare": prepare if store.format >= PREPARE_FORMAT else "never",
            "renewal_prefixes": ",".join(prefix.hex() for prefix in store.facts.renewal_prefixes),
            "reserved_prefix": store.reserved_prefix.hex(),
            "admin_prefix": store.admin_prefix.hex(),
        }
        settings.setdefault("max_buffer_bytes", plan.buffers_for(settings))

        if store.quota is not None and store.quota.in_memory and "state_quota" not in settings:
            settings["state_quota"] = plan.state_quota
            settings["state_quota_is_derived"] = True
        if store.switch_version:
            settings["switch_version"] = store.switch_version
            settings["switch_checked_index"] = 0
            settings["switch_blocker"] = "the checks for the switch to pages have not finished yet"
        if learners := learners_of(self._peers or {}):
            settings["initial_learners"] = ",".join(map(str, learners))

        check_directory(self._directory, store.kind)
        settings.setdefault("disk_reserve", self._plan.disk(self._directory).reserve)
        settings |= version_settings(store, str(self._directory))
        return settings

    def abandon(self) -> None:
        """Abandons the node being opened, so that it is freed as soon as the call returns. Idempotent."""
        self._abandoned = True
        if self._node is not None:
            self._node.free()

    def wait(self, timeout: float | None) -> bool:
        """Waits for the call to return. Returns False on timeout."""
        return self._returned.wait(timeout)

    def is_over(self) -> bool:
        """Returns whether the call was abandoned and has returned."""
        return self._abandoned and self._returned.is_set()
