"""Time zones and conversions beside the members, clients and logs of the previous release, which `make test-older` builds."""

import sys
from datetime import UTC

import pytest

from raftify_ffi import InvalidArgument
from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, script
from support.harness.programs import peer_list
from support.locations import PROGRAMS
from support.polling import TIMEOUT, eventually
from support.programs import zoned_node
from support.programs.zoned_node import MEETING, PARIS, Shop, ShopV1
from support.running.cli_runner import raftify_cli
from support.running.processes import run_command

EARLY = MEETING.replace(year=1027)

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]


def current(name):
    return script("zoned_node.py", name)


def older(name):
    return script("zoned_node.py", name, environment=older_environment())


def succeed(directory, *arguments):
    result = raftify_cli(directory, *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout


@pytest.mark.parametrize("name", ["DatastoreCalendar", "DeterministicCalendar"])
def test_calls_keep_zones_once_the_last_member_is_upgraded(name, tmp_path):
    calendar = getattr(zoned_node, name)

    with ProcessCluster(tmp_path, older(name)) as cluster, cluster.connect() as client:
        for node_id in (1, 2):
            cluster[node_id].restart(current(name), graceful=True)

        for leader in (1, 3):
            cluster.transfer(cluster[leader])
            assert client.call(calendar.book, "weekly", MEETING).isoformat() == MEETING.isoformat()
            assert client.call(calendar.start_of, "weekly").tzinfo is not PARIS
        with pytest.raises(InvalidArgument, match="needs library format 10"):
            client.call(calendar.book, "early", EARLY)
        assert client.verify(timeout=TIMEOUT).differences == ()

        cluster[3].restart(current(name), graceful=True)
        eventually("the client keeps the zone", lambda: client.call(calendar.book, "weekly", MEETING).tzinfo is PARIS)
        assert repr(client.call(calendar.book, "early", EARLY)) == repr(EARLY)

        command = [sys.executable, "zoned_node.py", "client", cluster.url(), name]
        result = run_command(command, PROGRAMS, older_environment())
        expected = [MEETING.isoformat(), MEETING.isoformat(), EARLY.astimezone(UTC).isoformat(), "09:00:00"]
        assert result.stdout.splitlines() == expected, result.stderr
        assert EARLY.astimezone(UTC).isoformat()[:19] in succeed(tmp_path, "call", cluster[1].addr, "start_of", "early")

        cluster[2].restart()
        assert client.verify(timeout=TIMEOUT).differences == ()


def test_an_upgrade_of_format_9_has_the_same_outcome_on_both_releases_and_from_an_archive(tmp_path):
    (original := tmp_path / "original").mkdir()
    with ProcessCluster(original, older("ShopV1")) as cluster, cluster.connect() as client:
        archive = ["archive", "run", "--once", cluster[1].addr, "archive"]
        client.call(ShopV1.sell)
        succeed(tmp_path, *archive)

        for node, program in zip(cluster.nodes, (older, older, current)):
            node.restart(program("Shop"), graceful=True)
        eventually("version 2 is active", lambda: all("upgrading" in node.process.text() for node in cluster.nodes))
        contents = client.call(Shop.contents)
        assert "Role.ADMIN" in contents and "['a', 'b']" in contents and "fold" not in contents
        assert client.verify(timeout=TIMEOUT).differences == ()

        # The archiver takes another base backup, so the restore must end before that.
        upgraded = str(cluster.leader().status().applied_index)
        client.call(Shop.sell)
        succeed(tmp_path, *archive)

    restored = ProcessCluster(tmp_path, current("Shop"), nodes=1)
    peers = peer_list(restored.addrs)
    succeed(tmp_path, "archive", "restore", "archive", "--to-index", upgraded, "--peers", peers, "--into", "logs")
    with restored, restored.connect() as client:
        assert client.call(Shop.contents) == contents
        assert "upgrading" in restored[1].process.text()
