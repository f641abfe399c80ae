"""A running cluster gets a secret, and rotates it, without losing a write."""

import multiprocessing
from pathlib import Path

import pytest

from raftify_ffi import kit
from support.harness import ProcessCluster, serve
from support.infrastructure.secrets import new_secret, save, token_of
from support.node.secret_changes import add_secret, counting, is_rejected, restart_each
from support.polling import eventually


@pytest.mark.deep
def test_a_plaintext_cluster_gets_a_secret_under_load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with ProcessCluster(tmp_path, serve()) as cluster:
        add_secret(cluster, monkeypatch)


@pytest.mark.deep
def test_restarts_rotate_the_secret_under_load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = new_secret(), new_secret()
    monkeypatch.setenv("RAFTIFY_ACCESS_TOKEN", token_of(f"{old},{new}", "admin"))
    with ProcessCluster(tmp_path, serve(secret=old)) as cluster, counting(cluster) as wait_for_write:
        restart_each(cluster, wait_for_write, RAFTIFY_SECRET=f"{new},{old}")
        restart_each(cluster, wait_for_write, RAFTIFY_SECRET=new)
        assert all(is_rejected(node.addr, token=token_of(old)) for node in cluster.nodes)


def test_files_rotate_the_secret_under_load_without_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = new_secret(), new_secret()
    old_token, new_token = token_of(old), token_of(new)
    monkeypatch.setenv("RAFTIFY_ACCESS_TOKEN", token_of(f"{old},{new}", "admin"))
    token_file = save(tmp_path / "token", old_token)
    cluster = ProcessCluster(tmp_path, serve())
    files = {node: save(tmp_path / f"secret-{node.id}", old) for node in cluster.nodes}
    for node, file in files.items():
        node.program = serve(f"--secret-file={file}")

    with cluster, counting(cluster, token_file=token_file) as wait_for_write:
        for node, file in files.items():
            save(file, old, new)
            eventually("the new secret", lambda node=node: not is_rejected(node.addr, token=new_token))
        save(token_file, old_token, new_token)

        for node, file in files.items():
            save(file, new)
            eventually("the end of the old secret", lambda node=node: is_rejected(node.addr, token=old_token))
            wait_for_write()
        cluster.wait_settled()
    assert not any("raftify-secret-" in node.process.text() for node in cluster.nodes)


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_a_forked_child_keeps_the_token_of_a_client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    secret = new_secret()
    token = token_of(secret)
    monkeypatch.setenv("RAFTIFY_ACCESS_TOKEN", token_of(secret, "read-only"))
    with (
        ProcessCluster(tmp_path, serve(secret=secret), nodes=1) as cluster,
        kit.connect_blocking(cluster.url(), token=token) as shared,
    ):
        counter = shared.counter("visits")
        counter.add(1)
        child = multiprocessing.get_context("fork").Process(target=counter.add, args=(1,))
        child.start()
        child.join()
        assert (child.exitcode, counter.value()) == (0, 2)
