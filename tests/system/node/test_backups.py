"""Backups of running clusters, and the clusters that are made from them or from what is left of a
lost one. All of it with real nodes and files."""

import asyncio
import json
import resource
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from raftify_ffi._ffi.offline import check
from raftify_ffi.cli._exit import ExitCode
from support.harness import one_node
from support.node.backups import Pairs, answer, pair
from support.polling import until
from support.running.cli_runner import raftify_cli


class Large(Pairs):
    """A store whose snapshot takes a while to be sent."""

    def snapshot(self) -> bytes:
        return json.dumps(self.data).encode() + b" " * (64 << 20)


async def test_a_command_that_is_killed_half_way_leaves_nothing_that_counts_as_a_backup(tmp_path: Path) -> None:
    part = tmp_path / "kv.snapshot.part"
    async with one_node(tmp_path / "logs", Large()) as raft:
        await raft.propose(pair("a", 1))
        save = ("snapshot", "save", raft.addr, "kv.snapshot")
        process = await asyncio.create_subprocess_exec(sys.executable, "-m", "raftify_ffi.cli", *save, cwd=tmp_path)
        await until(lambda: part.exists() and part.stat().st_size > 1 << 20)
        process.kill()
        assert await process.wait() != 0
        assert not (tmp_path / "kv.snapshot").exists()
        assert raftify_cli(tmp_path, "snapshot", "inspect", part.name).returncode == ExitCode.CORRUPT
        # The next backup takes the place of what was left.
        assert answer(await asyncio.to_thread(raftify_cli, tmp_path, *save))["size"] > 64 << 20
    assert not part.exists() and check(tmp_path / "kv.snapshot")["whole"]


async def test_a_disk_that_takes_no_more_leaves_no_backup(tmp_path: Path) -> None:
    def limit() -> None:
        resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))

    async with one_node(tmp_path / "logs", Large()) as raft:
        await raft.propose(pair("a", 1))
        command = [sys.executable, "-m", "raftify_ffi.cli", "snapshot", "save", raft.addr]

        def save(command: list[str], before: Callable[[], None] | None = None) -> subprocess.CompletedProcess[str]:
            return subprocess.run(command, cwd=tmp_path, preexec_fn=before, capture_output=True, text=True, timeout=60)

        done = await asyncio.to_thread(save, [*command, "kv.snapshot"], limit)
        assert (done.returncode, done.stdout) == (ExitCode.FAILURE, "") and "ulimit" in done.stderr
        (tmp_path / "small").mkdir()
        script = 'mount -t tmpfs -o size=1m tmpfs small && "$@"; code=$?; ls small >&2; exit $code'
        within = ["unshare", "-rm", "sh", "-c", script, "sh"]
        if shutil.which("unshare") and save([*within, "true"]).returncode == 0:
            done = await asyncio.to_thread(save, [*within, *command, "small/kv.snapshot"])
            assert (done.returncode, done.stdout) == (ExitCode.FAILURE, "")
            said, *listed = done.stderr.splitlines()
            assert "free space" in said and listed == []
    assert sorted(item.name for item in tmp_path.iterdir()) == ["logs", "small"]
