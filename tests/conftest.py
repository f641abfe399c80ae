"""Shared fixtures, and the isolation of tests: each test ends, and fails if it leaves something behind."""

import asyncio
import faulthandler
import functools
import gc
import importlib
import inspect
import logging
import os
import re
import signal
import sys
import uuid
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parent))
# The simulators and the state machines that child processes share keep their plain assertions.
pytest.register_assert_rewrite(
    "support.archive",
    "support.client",
    "support.kit",
    "support.node",
    "support.replicated",
    "support.sql",
    "support.faults.calls",
    "support.compat.archive_answers",
    "support.compat.raftify_py_stores",
    "support.compat.recorded_checks_0_2_0",
    "support.compat.recorded_checks_0_3_0",
)

# A shell starts its background jobs without Ctrl-C. The programs that tests start would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# The developer's credentials, addresses and options must not reach the tests' nodes, clients and commands.
_PRODUCT_VARIABLE = re.compile(r"RAFTIFY_(?!(FFI_)?LIBRARY|OLDER|PY|SIM_|TEST_|UPSTREAM|WRITE_)", re.IGNORECASE)
for _name in list(filter(_PRODUCT_VARIABLE.match, os.environ)):
    del os.environ[_name]

# A command without an address must fail, instead of contacting whatever runs at the default address.
os.environ["RAFTIFY_ENDPOINTS"] = "no-address-in-tests"

#: The seconds after which a test that hangs is ended, and the same for the fixtures before it, some
#: of which compile. No assertion depends on them.
HANGS_AFTER = 300.0
FIXTURES_HANG_AFTER = 1800.0
_stderr = pytest.StashKey[int]()


@pytest.fixture(params=[pytest.param("lmdb", marks=pytest.mark.deep), "segment"])
def log_engine(request: pytest.FixtureRequest) -> str:
    """Runs the test once for each log engine that a new directory may have. It is for tests of what
    reaches the disk. The default engine runs in the gate, and LMDB in `make test-deep`."""
    return str(request.param)


# ---- a test that hangs -----------------------------------------------------------------------------------------------------------------


def hangs_after(test: pytest.Item) -> float:
    longer = test.get_closest_marker("hangs_after")
    return float(longer.args[0]) if longer else HANGS_AFTER


def pytest_configure(config: pytest.Config) -> None:
    if not config.pluginmanager.has_plugin("raftify"):  # the entry point of an installed package names it
        config.pluginmanager.register(importlib.import_module("_raftify_pytest"), "raftify")
    config.pluginmanager.import_plugin("support.harness.plugin")
    for plugin in ("skips", "deadlines", "full_disks", "leader_failures", "recorded_releases", "seeds", "tiers"):
        config.pluginmanager.import_plugin(f"support.plugins.{plugin}")
    # This is the real stderr, even if pytest captures it later.
    config.stash[_stderr] = os.dup(2)


def _end_process_after(seconds: float, test: pytest.Item) -> None:
    """Ends the process after so many seconds and prints the stacks of all threads, even where no
    Python runs any more. Another process takes over its other tests."""
    faulthandler.dump_traceback_later(seconds, exit=True, file=test.config.stash[_stderr])


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    _end_process_after(FIXTURES_HANG_AFTER, item)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    # The timer is set again, because pytest cancels it when a test has failed. The nodes of that
    # test are the most likely to hang.
    _end_process_after(hangs_after(item), item)
    try:
        return (yield)
    finally:
        faulthandler.cancel_dump_traceback_later()


# ---- what a test leaves behind ---------------------------------------------------------------------------------------------------------


def _watched(test: Callable[..., Awaitable[None]], seconds: float) -> Callable[..., Awaitable[None]]:
    """Makes the test end if it hangs, with the stack of what it awaits, and makes it fail if it
    leaves a task to its event loop."""

    @functools.wraps(test)
    async def body(**arguments: Any) -> None:
        before = asyncio.all_tasks()
        await asyncio.wait_for(test(**arguments), seconds)
        if left := asyncio.all_tasks() - before:
            # A task may have a line more to run after it has reported its end.
            _, left = await asyncio.wait(left, timeout=5)
        assert not left, f"the test has ended, and these run on: {left}"

    return body


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    # By then, an async test has failed, with the stack of what it awaits.
    _end_process_after(hangs_after(item) + 10, item)
    if isinstance(item, pytest.Function) and inspect.iscoroutinefunction(item.obj):
        item.obj = _watched(item.obj, hangs_after(item))


def pytest_collection_finish() -> None:
    # Objects that exist by now are no garbage of a test. Looking through them would take longer
    # than many a test.
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="session", autouse=True)
def _frozen_garbage_is_collected() -> Iterator[None]:
    yield
    gc.unfreeze()
    gc.collect()
    gc.freeze()  # pytest and the interpreter would look through the survivors several times more


class _Complaints(logging.Handler):
    """Collects the errors that event loops log because no caller awaits them: exceptions in a
    callback or in a task that is gone, and tasks that were destroyed."""

    def __init__(self, expected: list[str]) -> None:
        super().__init__(logging.ERROR)
        self.expected = expected
        self.unexpected: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if not any(part in record.getMessage() for part in self.expected):
            self.unexpected.append(self.format(record))


@pytest.fixture(autouse=True)
def _no_loop_complains(request: pytest.FixtureRequest, caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    complaints = _Complaints([mark.args[0] for mark in request.node.iter_markers("loop_complains")])
    logger = logging.getLogger("asyncio")
    logger.addHandler(complaints)
    yield
    # The test's garbage is collected here, so that it is not found in the middle of another test.
    if request.node.funcargs is not None:  # after Ctrl-C, pytest has already dropped them
        request.node.funcargs.clear()
        caplog.get_records("call").clear()
    gc.collect()
    gc.freeze()  # later tests need not look through what has survived, such as modules and reports
    logger.removeHandler(complaints)
    assert not complaints.unexpected, "\n".join(complaints.unexpected)


@pytest.fixture(autouse=True)
def _own_import_path() -> Iterator[None]:
    """The CLI adds its working directory to `sys.path`. Tests pass that list on to their subprocesses, which would then
    import the source tree instead of the installed package."""
    before = list(sys.path)
    yield
    sys.path[:] = before


@pytest.fixture(autouse=True)
def _raft_cluster_uses_the_harness(request: pytest.FixtureRequest) -> Iterator[None]:
    """The tests of `raftify_ffi.testing` keep the public `Cluster`, and get only the profile."""
    from support.harness import LoopCluster, quick_config

    with pytest.MonkeyPatch.context() as patches:
        patches.setattr("raftify_ffi.testing._cluster.quick_config", quick_config)
        if request.path.parent.name != "testing":
            patches.setattr("raftify_ffi.testing._cluster.Cluster", LoopCluster)
        yield


@pytest.fixture(scope="session")
def kit_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """A node of `raftify_cli serve` that a worker's tests share. Never stop it, and use names that no other test has."""
    from support.harness import ProcessCluster, serve

    with ProcessCluster(tmp_path_factory.mktemp("kit"), serve(), 1) as nodes:
        yield nodes


@pytest.fixture
def kit_url(kit_node: Any) -> str:
    """The URL of the shared node, with a prefix of the test's own."""
    return str(kit_node.url(uuid.uuid4().hex))


@pytest.fixture(scope="session")
def sql_addr(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a node of `raftify_cli serve --sql` that a worker's tests share. Empty it with `drop_all`."""
    from support.harness import ProcessCluster, serve

    with ProcessCluster(tmp_path_factory.mktemp("sql"), serve("--sql"), 1) as cluster:
        yield cluster[1].addr


@pytest.fixture
def sql_statements(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the SQL nodes of this process replicate statements, like those of release 0.2.0."""
    monkeypatch.setattr("raftify_ffi._sql.node_store.SqlNodeStore._request_pages", lambda *_: None)
