"""Reads of whole collections are priced before they run, and large values are not copied needlessly."""

from __future__ import annotations

import platform
import sys
from pathlib import Path

import pytest
from processes import Process, free_ports, run_command

from raftify_ffi import ProposalTooLarge, kit

MIB = 1 << 20


@pytest.mark.skipif(sys.platform != "linux", reason="RLIMIT_DATA covers mappings only on Linux")
@pytest.mark.parametrize(
    ("settings", "limit_bytes"), [("", 32 * MIB // 5), ("max_proposal_size = 8_000_000", 8_000_000)]
)
def test_serve_adapts_to_a_memory_limit(tmp_path: Path, settings: str, limit_bytes: int) -> None:
    (tmp_path / "node.toml").write_text(settings)
    addr = f"127.0.0.1:{free_ports(1)[0]}"
    limited = ["sh", "-c", 'ulimit -d 262144 && exec "$@"', "sh", sys.executable]
    with Process(
        [*limited, "-m", "raftify_ffi.cli", "serve", "--config=node.toml", f"--peers=1={addr}"], tmp_path
    ) as node:
        node.wait_for_line("serves at", 60)
        with kit.connect_blocking(addr) as shared:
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
