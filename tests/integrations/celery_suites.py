"""Runs kombu's or Celery's own integration tests against a node of `raftify_cli serve`.

    python tests/integrations/celery_suites.py DIRECTORY kombu|celery [--redis] [--shards N] [PYTEST_ARGUMENT]...

The suites come from the source distributions that requirements.txt pins, which are unpacked in DIRECTORY. `--redis` runs
them on Redis instead, for comparison. Celery's tests record what their tasks did in Redis, so they need redis-server.
"""

import argparse
import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

from sdists import sources  # noqa: E402

from support.harness import ProcessCluster, serve  # noqa: E402
from support.running.processes import Process, free_ports  # noqa: E402

#: The other files test other brokers and backends, or use none.
CELERY_FILES = ("beat", "canvas", "group_chains", "inspect", "security", "tasks")
SUITES = {
    "kombu": ["--noconftest", str(HERE / "kombu_suite.py")],
    "celery": [
        "-pcelery.contrib.pytest",
        "-pcelery_plugin",
        *(f"t/integration/test_{name}.py" for name in CELERY_FILES),
    ],
}
#: Celery's tests spend most of their time waiting for replies from workers, so several shards run at a time.
DEFAULT_SHARDS = 4


def start_node(stack: contextlib.ExitStack, directory: Path) -> str:
    return stack.enter_context(ProcessCluster(directory, serve(), 1))[1].addr


def start_redis(stack: contextlib.ExitStack, directory: Path) -> int:
    if shutil.which("redis-server") is None:
        sys.exit("these tests need redis-server; install it from your system's packages")
    (port,) = free_ports(1)
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    stack.enter_context(Process(command, directory)).wait_for_line("Ready to accept", 60)
    return port


def reserve_port(stack: contextlib.ExitStack) -> int:
    """Returns a port that refuses connections, so that no test reaches a Redis that happens to run on this machine."""
    reserved = stack.enter_context(socket.socket())
    reserved.bind(("127.0.0.1", 0))
    return int(reserved.getsockname()[1])


def main() -> int:
    parser = argparse.ArgumentParser(usage=__doc__, allow_abbrev=False)
    parser.add_argument("directory", type=Path)
    parser.add_argument("suite", choices=SUITES)
    parser.add_argument("--redis", action="store_true")
    parser.add_argument("--shards", type=int, default=DEFAULT_SHARDS)
    args, extra = parser.parse_known_args()
    root = sources(args.suite, args.directory)
    command = [sys.executable, "-m", "pytest", "-q", "-rfE", "--disable-warnings", "-pno:cacheprovider"]
    command += ["-c", os.devnull, "--rootdir", str(root), "-o", "python_classes=test_*", *SUITES[args.suite]]
    command += ["-o", "faulthandler_timeout=600", "-o", "faulthandler_exit_on_timeout=true"]
    command += extra
    needs_redis = args.redis or args.suite == "celery"
    shards = args.shards if args.suite == "celery" else 1
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))  # so that the servers are stopped too
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        addr = None if args.redis else start_node(stack, work)
        runs = []
        for shard in range(shards):
            port = start_redis(stack, work) if needs_redis else reserve_port(stack)
            url = f"raftify://{addr}/shard{shard}" if addr else f"redis://127.0.0.1:{port}"
            environment = {
                **{name: value for name, value in os.environ.items() if not name.startswith("CELERY_")},
                "PYTHONPATH": os.pathsep.join(filter(None, [str(HERE), os.environ.get("PYTHONPATH")])),
                "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
                "TEST_BROKER": url,
                "TEST_BACKEND": f"redislike+{url}" if addr else url,
                "TEST_SHARD": f"{shard}/{shards}",
                "WORKER_LOGLEVEL": "INFO",  # some tests read the worker's log
                "REDIS_HOST": "127.0.0.1",
                "REDIS_PORT": str(port),
            }
            with (work / f"{shard}.log").open("w") as log:
                run = subprocess.Popen(command, cwd=root, env=environment, stdout=log, stderr=subprocess.STDOUT)
            runs.append(stack.enter_context(run))
            stack.callback(run.terminate)
        codes = [run.wait() for run in runs]
        for shard in range(shards):
            print((work / f"{shard}.log").read_text(), flush=True)
        return int(any(codes))


if __name__ == "__main__":
    sys.exit(main())
