"""Starts that are given up, ends in the middle of other work, and event loops that are closed under
their nodes. No caller waits for ever, nothing is freed while it is used, and what has ended can be
begun again."""

from pathlib import Path

from support.node.shutdown import threads_end_with_their_test as threads_end_with_their_test
from support.running.scripts import run_program


def test_threads_that_leave_their_clients_behind_do_not_free_them_twice(tmp_path: Path) -> None:
    done = run_program(
        tmp_path,
        """
import warnings
warnings.simplefilter("ignore")
addr = free_addrs(1)[0]
async def forget():
    await RaftServiceClient.build(addr)
def work():
    for _ in range(40):
        asyncio.run(forget())
threads = [threading.Thread(target=work) for _ in range(8)]
for thread in threads: thread.start()
for thread in threads: thread.join()
print("end")
""",
    )
    assert (done.returncode, done.stdout) == (0, "end\n"), done.stderr[-2000:]


DROPS_A_CLIENT = """
addr = free_addrs(1)[0]
async def main():
    client = await RaftServiceClient.build(addr)

for _ in range(30):
    asyncio.run(main())
"""


def test_a_program_that_ends_with_a_client_it_has_dropped_is_silent(tmp_path: Path) -> None:
    ended = run_program(tmp_path, DROPS_A_CLIENT)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "", "")
