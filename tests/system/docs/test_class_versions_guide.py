"""Deploys each release of the hotel example (docs/guides/class-versions.md) to three processes."""

import json
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.running.cli_runner import answer
from support.running.doc_examples import Workspace, blocks_of, patched, workspace_in

GUIDE = blocks_of("guides", "class-versions.md")
REHEARSE = "raftify_cli rehearse --store hotel:Hotel --against deployed/hotel.py:Hotel -o table"


def texts(directive: str) -> list[str]:
    return [block.text for block in GUIDE if block.directive == directive]


def check_calls(workspace: Workspace, session: str) -> None:
    lines = session.splitlines()
    for command, output in zip(lines[::2], lines[1::2], strict=True):
        assert answer(workspace.run(command.removeprefix("$ "))) == json.loads(output)


@pytest.mark.deep
def test_the_hotel_goes_through_its_five_releases(tmp_path: Path) -> None:
    workspace = workspace_in(tmp_path)
    (tmp_path / "deployed").mkdir()
    (program,) = texts("first release")
    (error,) = texts("without the first line")
    first_calls, *sessions = texts("calls")

    def save(name: str, text: str) -> None:
        (tmp_path / name).write_text(workspace.adapt(text))

    with ExitStack() as stack:
        save("hotel.py", program)
        nodes = {node_id: stack.enter_context(workspace.start(f"python hotel.py {node_id}")) for node_id in (1, 2, 3)}
        workspace.wait_settled(1, 2, 3)
        check_calls(workspace, first_calls)

        for version, (diff, session) in enumerate(zip(texts("release"), sessions, strict=True), 2):
            save("deployed/hotel.py", program)
            for directory in (".", "deployed"):
                save(f"{directory}/hotel_v{version - 1}.py", program)
            if version == 6:
                save("hotel.py", patched(program, diff.partition("\n")[2]))
                done = workspace.run(REHEARSE)
                assert done.returncode == 1 and f"unmarked: {error}" in done.stdout
                assert "source: `hotel.State.CANCELLED` was added" in done.stdout
                done = workspace.run("python hotel.py 1")
                assert done.returncode == 1 and error.strip() in done.stderr

            program = patched(program, diff)
            save("hotel.py", program)
            done = workspace.run(REHEARSE)
            assert done.returncode == 0 and f"in version {version}" in done.stdout, done
            for node_id, node in nodes.items():
                node.interrupt(signal.SIGTERM)
                assert node.wait() == 0
                nodes[node_id] = stack.enter_context(workspace.start(f"python hotel.py {node_id}"))
                workspace.wait_settled(1, 2, 3)
                assert answer(workspace.run("raftify_cli health 127.0.0.1:7001 --timeout 60"))["healthy"]
                if node_id == 1:
                    done = workspace.run("raftify_cli verify 127.0.0.1:7001")
                    assert done.returncode == 0, done
            answer(workspace.run(f"raftify_cli version set 127.0.0.1:7001 {version} -o json"))
            check_calls(workspace, session)
