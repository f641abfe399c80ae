"""The deployment recipes in docs/operations/. What a machine can run alone is run as written, but with free ports;
the rest is checked for its form, and against the other recipes."""

import json
import os
import re
import shlex
import shutil
import signal
import sys
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from support.locations import ROOT
from support.node.monitoring_requests import wait_for_status
from support.plugins.skips import need
from support.polling import TIMEOUT, eventually
from support.running.doc_examples import Workspace, blocks_of, three_in, workspace_in
from support.running.operator_pages import code_of
from support.running.processes import Process, run_command

PAGE = blocks_of("operations", "custom-image.md")
WEB_SERVERS = blocks_of(".", "applications.md", "guides/embedding-recipes.md")
SAVED = {
    block.directive.removeprefix("save "): block.text
    for block in PAGE + WEB_SERVERS
    if block.directive.startswith("save ")
}


@pytest.fixture
def workspace(tmp_path: Path) -> Workspace:
    return workspace_in(tmp_path)


def save(workspace: Workspace, *names: str) -> None:
    for name in names:
        (workspace.directory / name).write_text(workspace.adapt(SAVED[name]))


def test_every_recipe_is_one_that_these_tests_check() -> None:
    # tests/system/deploy runs these, and test_applications_guide.py lists the blocks of the web servers.
    assert {block.directive for block in PAGE} == {"save Dockerfile", "save pod.py", "run pod.py", "probe with Docker"}


# ---- web servers


def fetch(method: str, url: str) -> object:
    """Returns the answer, or None while the server does not listen or its cluster has no leader."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=TIMEOUT) as reply:
            return [json.load(reply)]
    except urllib.error.HTTPError as error:
        error.close()
        if error.code != 503:
            raise
    except OSError:
        pass
    return None


@pytest.mark.parametrize(
    ("program", "package", "more"),
    [("web.py", "fastapi", ""), ("wsgi.py", "flask", ""), ("wsgi.py", "flask", " --preload --threads 4")],
)
@pytest.mark.deep
def test_the_workers_of_a_web_server_are_clients_of_one_cluster(
    workspace: Workspace, program: str, package: str, more: str
) -> None:
    pytest.importorskip(package)
    (command,) = [block.text.strip() + more for block in WEB_SERVERS if block.directive == f"serve {program}"]
    pytest.importorskip(command.split()[0])
    save(workspace, program)
    url = workspace.adapt("http://127.0.0.1:8001/colour/")
    with three_in(workspace), workspace.start(command) as server:
        eventually("it answers", lambda: fetch("PUT", f"{url}0"))
        # Each request has a connection of its own, which any worker may take.
        for number in range(1, 20):
            old = fetch("PUT", f"{url}{number}")
            assert old == [str(number - 1) if program == "web.py" else {"old": str(number - 1)}]
        server.interrupt(signal.SIGTERM)
        assert server.wait(TIMEOUT) == 0
        server.wait_for_end_of_output()
    workers = re.findall(r"Started server process \[(\d+)\]|Booting worker with pid: (\d+)", server.text())
    assert len(set(workers)) == int(shlex.split(command)[shlex.split(command).index("--workers") + 1])
    assert "Traceback" not in server.text()


@pytest.mark.parametrize(
    "stop", [pytest.param(signal.SIGINT, marks=pytest.mark.deep), signal.SIGTERM], ids=lambda stop: stop.name
)
def test_a_web_server_beside_the_node_answers_to_the_end(workspace: Workspace, stop: signal.Signals) -> None:
    for package in ("fastapi", "uvicorn"):
        pytest.importorskip(package)
    save(workspace, "server.py")
    with (
        workspace.start("python kv.py 2"),
        workspace.start("python kv.py 3"),
        workspace.start("python server.py 1") as server,
    ):
        url = workspace.adapt("http://127.0.0.1:8001/")

        def contents() -> object:
            answer = fetch("GET", url)
            return answer if answer == [{"node-2": "was here", "node-3": "was here"}] else None

        eventually("it has what the others wrote", contents)
        for path, part in (("healthz", "ok"), ("readyz", "ok"), ("metrics", 'raftify_has_leader{node_id="1"} 1')):
            wait_for_status(workspace.adapt("127.0.0.1:8001"), f"/{path}", 200, part)

        server.interrupt(stop)
        server.wait_for_line(f"node 1 is shutting down after {stop.name}")
        assert server.wait(TIMEOUT) == 0
        assert "Traceback" not in server.text()


# ---- systemd


def test_systemd_takes_the_unit(tmp_path: Path) -> None:
    analyze = shutil.which("systemd-analyze")
    if analyze is None:
        pytest.skip("there is no systemd-analyze")
    unit = tmp_path / "kv@.service"
    text = code_of(f"save {unit.name}")
    (command,) = re.findall(r"^ExecStart=(\S+) (\S+) %i$", text, re.MULTILINE)
    unit.write_text(text.replace(command[0], sys.executable).replace(command[1], str(tmp_path / "node.py")))
    checked = run_command([analyze, "verify", "--man=no", str(tmp_path / "kv@1.service")], tmp_path)
    assert checked.returncode == 0, checked.stderr
    assert "kv@" not in checked.stderr
    assert "\nStartLimitIntervalSec=0\n" in text.partition("[Service]")[0]
    # It does look at the lines.
    unit.write_text(unit.read_text().replace("RestartSec=1", "RestartSec=soon"))
    assert "soon" in run_command([analyze, "verify", "--man=no", str(tmp_path / "kv@1.service")], tmp_path).stderr


# ---- containers


@pytest.mark.deep
def test_the_lines_of_the_dockerfile_make_a_node_that_starts(workspace: Workspace) -> None:
    """The image's directories are below `root`, and its Python is a new environment."""
    if not list((ROOT / "dist").glob("raftify_ffi-*.whl")):
        pytest.skip("there is no wheel in dist/; make wheel builds one")
    root = workspace.directory / "root"
    made = run_command([sys.executable, "-m", "venv", str(root / "python")], workspace.directory, timeout=TIMEOUT * 5)
    assert made.returncode == 0, made.stderr
    environment = {**os.environ, "PATH": os.pathsep.join([str(root / "python" / "bin"), os.environ["PATH"]])}
    environment.pop("PYTHONPATH", None)

    def inside(text: str) -> str:
        return re.sub(r"(?<=[ \"(])/(?=(?:tmp|app|data)\b)", f"{root}/", f" {text}").strip()

    here = root
    for line in SAVED["Dockerfile"].splitlines():
        instruction, _, rest = line.partition(" ")
        match instruction:
            case "FROM" | "VOLUME":
                pass
            case "COPY":
                *sources, into = rest.split()
                Path(inside(into)).mkdir(parents=True)
                for source in sources:
                    found = [*(ROOT if source.startswith("dist/") else workspace.directory).glob(source)]
                    assert found, source
                    shutil.copy(found[0], inside(into))
            case "RUN":
                done = run_command(["sh", "-c", inside(rest)], root, environment, timeout=TIMEOUT * 10)
                assert done.returncode == 0, done.stdout + done.stderr
            case "WORKDIR":
                here = Path(inside(rest))
                here.mkdir()
            case "ENTRYPOINT":
                with Process([*json.loads(inside(rest)), "1"], here, environment) as node:
                    node.wait_for_line("node 1 is waiting for node 2")
                    node.interrupt(signal.SIGTERM)
                    assert node.wait(TIMEOUT) == 0
                break
            case _:
                raise AssertionError(f"nothing tries {line!r}")
    assert (here / "logs" / "node-1").is_dir()


@pytest.mark.prints_traceback("urllib.error")
def test_the_probes_of_docker_and_systemd_pass_once_the_node_is_ready(workspace: Workspace) -> None:
    need("curl")
    probes = {block.directive: workspace.adapt(block.text) for block in PAGE}
    docker = json.loads(probes["probe with Docker"].partition(" CMD ")[2])
    systemd = ["curl", *shlex.split(workspace.adapt(code_of("probe with systemd")))[1:]]
    serve = "raftify_cli serve --peers 1=127.0.0.1:7001,2=127.0.0.1:7002"
    with workspace.start(f"{serve} --http 127.0.0.1:8001") as first:
        first.wait_for_line("node 1 is waiting for node 2")
        failed = run_command(docker, workspace.directory, workspace.environment())
        assert (failed.returncode, "503" in failed.stderr) == (1, True)
        with Process(systemd, workspace.directory) as waiting, workspace.start(f"{serve} --id 2"):
            assert waiting.wait(2 * TIMEOUT) == 0
            eventually(
                "it is healthy",
                lambda: run_command(docker, workspace.directory, workspace.environment()).returncode == 0,
            )
