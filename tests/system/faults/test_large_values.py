"""A value that is too large to encode fails its call, and stops no node."""

import sys
from contextlib import ExitStack

import pytest

from raftify_ffi import ApplyError
from support.faults.limited_nodes import LimitedNodes
from support.harness import script
from support.polling import TIMEOUT
from support.programs.large_values_node import Files, StoredFiles
from support.running.processes import run_command

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the limits need Linux")


@pytest.mark.deep
@pytest.mark.prints_traceback("MemoryError", "ValueError")
@pytest.mark.parametrize("rlimit", [True, False], ids=["rlimit", "cgroup"])
@pytest.mark.parametrize("cls", [Files, StoredFiles])
def test_a_value_that_does_not_fit_fails_its_call(tmp_path, cls, rlimit):
    with ExitStack() as stack:
        nodes = LimitedNodes(tmp_path, 256, script("large_values_node.py", cls.__name__), stack, rlimit=rlimit)
        client = stack.enter_context(nodes.cluster.connect()).within(TIMEOUT)

        for method in (cls.download_parts, cls.read_parts, cls.store, cls.refuse):
            with nodes.phase(method.__name__), pytest.raises(ApplyError, match="memory"):
                client.call(method, 4000)

        # A deterministic command's result is its outcome, so it fails only if even one copy does not fit.
        calls = [(cls.download, 110, "memory"), (cls.read, 80, "memory"), (cls.read_parts, 110, "memory")]
        if cls is StoredFiles:
            calls.append((cls.download_parts, 110, "max_proposal_size"))
        for method, mebibytes, reason in calls:
            with nodes.phase(method.__name__), pytest.raises(ApplyError, match=reason):
                client.call(method, mebibytes)
            assert client.call(method, 1)


def test_a_value_that_is_larger_than_its_estimate_does_not_crash_the_encoder(tmp_path):
    script = """
import resource
from raftify_ffi._values.codec.result_encoder import ResultEncoder
from raftify_ffi._values.types.annotations import analyze_type

encode = ResultEncoder(analyze_type(list[str])).encode
resource.setrlimit(resource.RLIMIT_DATA, (128 << 20, 128 << 20))
try:
    encode([chr(0x1F600) * (1 << 20)] * 40)
except MemoryError as error:
    print(error)
"""
    assert "needs more memory than this process has" in run_command([sys.executable, "-c", script], tmp_path).stdout
