"""A rolling upgrade from release 0.8.0 of the classes that library format 9 changes."""

import asyncio
import sys

import pytest

from raftify_ffi import ApplyError
from support.compat.older_releases import older_environment
from support.harness import Launch, ProcessCluster
from support.locations import PROGRAMS
from support.polling import TIMEOUT, eventually
from support.programs.format_8_node import (
    NEXT_RELEASES,
    Calendar,
    Desk,
    Diary,
    Members,
    OldCalendar,
    OldDiary,
    outcomes,
)
from support.running.child_environment import environment
from support.running.processes import run_command

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]


def program(cls, is_upgraded):
    def launch(node):
        arguments = [cls.__name__, str(node.id), "data", *node.cluster.addrs.values()]
        variables = environment() if is_upgraded else older_environment("af2421d")
        return Launch([sys.executable, str(PROGRAMS / "format_8_node.py"), *arguments], variables)

    return launch


def outcomes_on(node, cls):
    node.cluster.transfer(node)
    return asyncio.run(outcomes(node.addr, cls))


def assert_equal_states(cluster, cls):
    verify = [sys.executable, "-c", "from raftify_ffi import cli; cli.main()", "verify", "--timeout", str(TIMEOUT)]
    done = run_command([*verify, cluster[1].addr], PROGRAMS)
    assert done.returncode == 0, done.stdout + done.stderr

    states = []
    for node in cluster.nodes:
        cluster.transfer(node)
        with node.connect() as client:
            states.append(client.call(cls.everything))
    assert states[0] == states[1] == states[2]


def rejections(found):
    return [one for one in found if one.startswith("rejected")]


@pytest.mark.prints_traceback("a command raised TypeError")
@pytest.mark.parametrize("cls", [Calendar, Desk, Members])
def test_outcomes_change_only_once_every_member_requests_format_9(cls, tmp_path):
    with ProcessCluster(tmp_path, program(cls, is_upgraded=False)) as cluster:
        first = rejections(outcomes_on(cluster[1], cls))

        # Node 1 loads a snapshot of 0.8.0, and node 2 replays its log.
        cluster[1].restart(program(cls, is_upgraded=True), graceful=True)
        cluster[2].restart(program(cls, is_upgraded=True))
        for node in cluster.nodes:
            assert rejections(outcomes_on(node, cls)) == first
        assert_equal_states(cluster, cls)

        cluster[1].restart(program(cls, is_upgraded=False), graceful=True)
        assert_equal_states(cluster, cls)

        for node in (cluster[1], cluster[3]):
            node.restart(program(cls, is_upgraded=True), graceful=True)
        if cls in NEXT_RELEASES:
            assert rejections(outcomes_on(cluster[1], cls)) == first
            cluster[2].restart(program(cls, is_upgraded=False), graceful=True)
            assert_equal_states(cluster, cls)
            for node in cluster.nodes:
                node.restart(program(NEXT_RELEASES[cls], is_upgraded=True), graceful=True)

        eventually("format 9 is active", lambda: cluster[1].status().format.active == 9)
        assert len(rejections(outcomes_on(cluster[1], cls))) < len(first)
        assert_equal_states(cluster, cls)

        cluster[1].restart(graceful=True)
        cluster[2].restart()
        assert_equal_states(cluster, cls)


def test_a_migration_to_a_table_is_rejected_while_a_member_would_drop_zones(tmp_path):
    with ProcessCluster(tmp_path, program(OldCalendar, is_upgraded=False)) as cluster:
        with cluster.connect() as client:
            client.call(OldCalendar.plan, "Europe/Berlin")
        for node in cluster.nodes:
            node.restart(program(Calendar, is_upgraded=node.id != 3), graceful=True)

        cluster.transfer(cluster[1])
        with cluster[1].connect() as client, pytest.raises(ApplyError, match="upgrade raftify_ffi on node 3 first"):
            client.set_version(2, timeout=TIMEOUT)

        cluster[3].restart(program(Calendar, is_upgraded=True), graceful=True)
        with cluster.connect() as client:
            client.set_version(2, timeout=TIMEOUT)
            assert client.call(Calendar.repeat_last) == "2027-03-31T09:00:00+02:00"
        assert_equal_states(cluster, Calendar)


def test_a_migration_that_keeps_its_fields_with_times_does_not_wait_for_the_upgrade(tmp_path):
    with ProcessCluster(tmp_path, program(OldDiary, is_upgraded=False)) as cluster:
        with cluster.connect() as client:
            client.call(OldDiary.plan, "Europe/Berlin")
        for node in cluster.nodes:
            node.restart(program(Diary, is_upgraded=node.id != 3), graceful=True)

        cluster.transfer(cluster[1])
        with cluster[1].connect() as client:
            client.set_version(2, timeout=TIMEOUT)
            assert client.call(Diary.zone) == "Europe/Berlin"
