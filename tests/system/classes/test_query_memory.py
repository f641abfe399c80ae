"""Reads of whole collections are priced before they run, and large values are not copied needlessly."""

import platform
import sys
from pathlib import Path

import pytest

from raftify_ffi import ProposalTooLarge, kit
from support.harness import ProcessCluster, serve
from support.running.processes import CLI, run_command

MIB = 1 << 20


@pytest.mark.skipif(sys.platform != "linux", reason="RLIMIT_DATA covers mappings only on Linux")
@pytest.mark.parametrize(
    ("settings", "limit_bytes"), [({}, 32 * MIB // 5), ({"max_proposal_size": 8_000_000}, 8_000_000)]
)
def test_serve_adapts_to_a_memory_limit(tmp_path: Path, settings: dict[str, int], limit_bytes: int) -> None:
    limited = ["sh", "-c", 'ulimit -d 262144 && exec "$@"', "sh", *CLI]
    with (
        ProcessCluster(tmp_path, serve(cli=limited, **settings), 1) as cluster,
        kit.connect_blocking(cluster.url()) as shared,
    ):
        files = shared.within(60).dict("files")
        files.set("a", bytes(limit_bytes - 10_000))
        with pytest.raises(ProposalTooLarge, match="max_proposal_size"):
            files.set("a", bytes(limit_bytes + 10_000))


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the test measures glibc's heaps and default stack")
def test_small_threads_share_a_heap_and_map_little_memory(tmp_path: Path) -> None:
    script = """
import re, threading
from raftify_ffi._util.allocator import use_small_threads

def mapped():
    return int(re.search(r"VmSize:\\s+(\\d+)", open("/proc/self/status").read())[1]) << 10

use_small_threads()
before, stop = mapped(), threading.Event()
for _ in range(10):
    threading.Thread(target=stop.wait).start()
print(mapped() - before)
stop.set()
"""
    # By default, each thread maps 8 MiB for its stack and 64 MiB for its heap.
    assert int(run_command([sys.executable, "-c", script], tmp_path).stdout) < 10 * 3 * MIB
