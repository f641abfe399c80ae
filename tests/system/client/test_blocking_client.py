"""`connect_blocking`: a client for threads, forked workers and scripts. The nodes run on the test's event
loop, and the client elsewhere: in threads, or in programs of their own."""

import asyncio
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from raftify_ffi.testing import RaftClusters
from support.harness import free_addrs
from support.polling import TIMEOUT
from support.running.child_environment import environment
from support.running.processes import Process, run_command
from support.state_machines.blocking_accounts import Accounts


class Program:
    """A program that uses the client, in a file of its own. `ADDRS` are the addresses of the nodes."""

    def __init__(self, directory: Path, addrs: dict[int, str], text: str) -> None:
        head = f"""
            import os, signal, sys, threading, time
            from raftify_ffi import RaftError, connect_blocking
            from support.state_machines.blocking_accounts import Accounts
            ADDRS = {list(addrs.values())!r}
        """
        self.directory = directory
        (directory / "program.py").write_text(textwrap.dedent(head) + textwrap.dedent(text))
        # Python warns of every fork of a process with threads.
        warnings = ["-W", "error::ResourceWarning", "-W", "ignore::DeprecationWarning"]
        self.command = [sys.executable, *warnings, "program.py"]

    async def run(self) -> subprocess.CompletedProcess[str]:
        return await asyncio.to_thread(run_command, self.command, self.directory, environment(), TIMEOUT)

    def start(self) -> Process:
        return Process(self.command, self.directory, environment())


# ---- ends


async def test_a_program_ends_in_order_without_a_close(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts, nodes=1)
    text = """
        client = connect_blocking(*ADDRS)
        def beat():
            while True:
                client.call(Accounts.deposit, "beats")
        threading.Thread(target=beat, daemon=True).start()
        nowhere = connect_blocking("NOWHERE")
        threading.Thread(target=nowhere.propose, args=(b"a",), kwargs={"timeout": None}, daemon=True).start()
        client.call(Accounts.deposit, "ann")
        print(client.call(Accounts.deposit, "ann"))
    """.replace("NOWHERE", free_addrs(1)[0])
    done = await Program(tmp_path, cluster.addrs, text).run()
    assert (done.returncode, done.stdout, done.stderr) == (0, "2\n", "")


async def test_ctrl_c_interrupts_a_call_and_takes_it_back(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts, nodes=3)
    text = """
        client = connect_blocking(ADDRS[0])
        client.call(Accounts.deposit, "ann")
        print("alone", flush=True)
        sys.stdin.readline()
        threading.Timer(0.5, print, ["waits"], {"flush": True}).start()
        try:
            client.within(None).call(Accounts.deposit, "ann", 100)
        except KeyboardInterrupt:
            print("interrupted", flush=True)
        sys.stdin.readline()
        print("balance", client.within(60).call(Accounts.deposit, "ann"), flush=True)
    """
    program = Program(tmp_path, {1: cluster.addrs[1]}, text).start()
    with program:
        await asyncio.to_thread(program.wait_for_line, "alone")
        for node in cluster.nodes[1:]:
            await node.kill()
        program.send_line("")
        await asyncio.to_thread(program.wait_for_line, "waits")
        program.interrupt(signal.SIGINT)
        await asyncio.to_thread(program.wait_for_line, "interrupted")
        for node in cluster.nodes[1:]:
            await node.start()
        program.send_line("")
        said = await asyncio.to_thread(program.wait_for_line, "balance")
        assert await asyncio.to_thread(program.wait, TIMEOUT) == 0
    # The node may have had the command when it was taken back.
    assert said in ("balance 2", "balance 102")


async def test_a_watch_goes_on_after_ctrl_c_and_in_a_forked_child(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts, nodes=1)
    text = """
        client = connect_blocking(*ADDRS)
        totals = client.watch(Accounts.total)
        print(next(totals), flush=True)
        threading.Timer(0.5, os.kill, [os.getpid(), signal.SIGINT]).start()
        try:
            next(totals)
        except KeyboardInterrupt:
            client.call(Accounts.deposit, "ann")
        print(next(totals), flush=True)
        child = os.fork()
        if child == 0:
            print(next(totals), flush=True)
            client.call(Accounts.deposit, "ann")
            os._exit(0)
        print(next(totals), os.waitpid(child, 0)[1], flush=True)
    """
    done = await Program(tmp_path, cluster.addrs, text).run()
    assert (done.returncode, done.stdout, done.stderr) == (0, "0\n1\n1\n2 0\n", "")


# ---- forks


@pytest.mark.parametrize("used_before", [False, True])
async def test_a_forked_worker_uses_the_client_of_its_parent(
    tmp_path: Path, raft_cluster: RaftClusters, used_before: bool
) -> None:
    cluster = await raft_cluster(Accounts, nodes=1)
    text = f"""
        client = connect_blocking(*ADDRS)
        if {used_before}:
            client.call(Accounts.deposit, "ann", 0)
            def beat():
                while True:
                    client.call(Accounts.deposit, "beats")
            threading.Thread(target=beat, daemon=True).start()
        children = []
        for _ in range(4):
            children.append(os.fork())
            if children[-1] == 0:
                for _ in range(5):
                    client.call(Accounts.deposit, "ann")
                client.close()
                sys.exit(7)
        for _ in range(5):
            client.call(Accounts.deposit, "ann")
        assert [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children] == [7] * 4
        print(client.call(Accounts.deposit, "ann", 0))
    """
    done = await Program(tmp_path, cluster.addrs, text).run()
    assert (done.returncode, done.stdout, done.stderr) == (0, "25\n", "")


async def test_the_processes_of_a_pool_use_the_client_of_their_parent(
    tmp_path: Path, raft_cluster: RaftClusters
) -> None:
    cluster = await raft_cluster(Accounts, nodes=1)
    text = """
        import multiprocessing
        client = connect_blocking(*ADDRS)
        client.call(Accounts.deposit, "ann", 0)
        def work(number):
            return client.call(Accounts.deposit, "ann", number)
        with multiprocessing.get_context("fork").Pool(3) as pool:
            results = pool.map(work, [1] * 12)
        print(sorted(results) == list(range(1, 13)))
    """
    done = await Program(tmp_path, cluster.addrs, text).run()
    assert (done.returncode, done.stdout, done.stderr) == (0, "True\n", "")


# ---- where it cannot wait


async def test_a_cell_of_a_notebook_may_call(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    pytest.importorskip("IPython")
    cluster = await raft_cluster(Accounts, nodes=1)
    text = """
        import asyncio
        from IPython.core.interactiveshell import InteractiveShell
        shell = InteractiveShell.instance()
        shell.user_ns.update(client=connect_blocking(*ADDRS), Accounts=Accounts)
        async def kernel():
            text = 'print(client.call(Accounts.deposit, "ann"))'
            cell = await shell.run_cell_async(text, transformed_cell=shell.transform_cell(text))
            cell.raise_error()
            try:
                client = shell.user_ns["client"].status()
            except RaftError as error:
                print("between cells:", type(error).__name__)
        asyncio.run(kernel())
    """
    done = await Program(tmp_path, cluster.addrs, text).run()
    assert done.stdout == "1\nbetween cells: InvalidArgument\n", done.stderr
