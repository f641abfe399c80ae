"""The kit and SQL on three processes of `raftify_cli serve`, and their backups."""

from contextlib import closing

import pytest

from raftify_ffi import dbapi, kit
from support.compat.recorded_checks_0_3_0 import check_running_kit
from support.compat.released import restore, serving, unpacked
from support.harness import free_addrs
from support.polling import TIMEOUT
from support.running.cli_runner import answer, raftify_cli


@pytest.fixture
def peers():
    return dict(enumerate(free_addrs(3), start=1))


def url(addr):
    return f"raftify://{addr}?timeout={TIMEOUT}"


def test_clients_of_different_nodes_share_a_lock_a_queue_and_a_dict(tmp_path, peers):
    with (
        serving(tmp_path, peers),
        kit.connect_blocking(url(peers[1])) as one,
        kit.connect_blocking(url(peers[2])) as other,
    ):
        with one.lock("report", ttl=TIMEOUT), pytest.raises(kit.NotAcquired):
            other.lock("report", timeout=0).acquire()
        one.queue("mail").put("hello")
        assert other.queue("mail").take(timeout=TIMEOUT).value == "hello"
        one.dict("theme").set("colour", "blue")
        assert other.dict("theme").get("colour") == "blue"


def test_every_node_has_the_committed_rows_and_no_others(tmp_path, peers):
    with serving(tmp_path, peers, ["--sql"]):
        with closing(dbapi.connect(url(peers[1]))) as db:
            db.execute("CREATE TABLE notes (text)")
            db.execute("INSERT INTO notes VALUES ('committed')")
            db.commit()
            db.execute("INSERT INTO notes VALUES ('rolled back')")
            db.rollback()
        for addr in peers.values():
            with closing(dbapi.connect(url(addr))) as db:
                assert db.execute("SELECT * FROM notes").fetchall() == [("committed",)]


def test_a_backup_restores_as_a_new_cluster(tmp_path, peers):
    with serving(tmp_path, peers), kit.connect_blocking(url(peers[1])) as shared:
        shared.counter("visits").add(3)
        answer(raftify_cli(tmp_path, "snapshot", "save", peers[1], "backup", "--timeout", "60"))
        shared.counter("visits").add(100)
    restored = restore(tmp_path / "backup", tmp_path / "restored", node_ids=[1, 2, 3])
    with serving(tmp_path / "restored", restored), kit.connect_blocking(url(restored[3])) as shared:
        assert shared.counter("visits").add(1) == 4


def test_a_backup_of_release_0_4_0_restores_intact(tmp_path):
    data = unpacked("9f031a1", "service", tmp_path)
    peers = restore(data / "service.snapshot", tmp_path / "restored", node_ids=[1, 2, 3])
    with serving(tmp_path / "restored", peers):
        check_running_kit(peers, data / "backup.json")
