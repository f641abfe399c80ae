"""Changes the secret of a cluster of `raftify_cli serve` while a client writes."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest

from raftify_ffi import RaftError, TlsError, connect_blocking, kit
from support.harness import ProcessCluster, serve
from support.infrastructure.secrets import new_secret, token_of
from support.polling import TIMEOUT, eventually
from support.running.child_environment import environment


@contextmanager
def counting(cluster: ProcessCluster, name: str = "writes", **credentials: Any) -> Iterator[Callable[[], None]]:
    """Increments a counter meanwhile, and checks that no call fails, is lost or counts twice.

    Yields a function that waits for the next increment.
    """
    counts: list[int] = []
    is_done = threading.Event()

    def count() -> None:
        while not is_done.wait(0.01):
            counts.append(counter.add(1))

    def wait_for_write() -> None:
        before = len(counts)
        eventually("a write", lambda: len(counts) > before or (writer.done() and writer.result()))

    with kit.connect_blocking(cluster.url(), **credentials) as shared, ThreadPoolExecutor(1) as pool:
        counter = shared.counter(name)
        first = counter.value() + 1
        writer = pool.submit(count)
        try:
            wait_for_write()
            yield wait_for_write
            wait_for_write()
        finally:
            is_done.set()
        writer.result()
        assert counts == list(range(first, counter.value() + 1))


def restart_each(cluster: ProcessCluster, wait_for_write: Callable[[], None], **variables: str) -> None:
    for node in cluster.nodes:
        node.restart(serve(environment=environment() | variables), graceful=True)
        wait_for_write()


def is_rejected(addr: str, **credentials: Any) -> bool:
    with connect_blocking(addr, **credentials) as client:
        try:
            client.status(timeout=TIMEOUT)
        except RaftError as error:
            return isinstance(error, TlsError)
    return False


def add_secret(cluster: ProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Takes a running plaintext cluster to a secret, one node at a time."""
    secret = new_secret()
    token = token_of(secret)

    with counting(cluster, token=token, insecure=True) as wait_for_write:
        with counting(cluster, "plaintext writes"):
            restart_each(cluster, wait_for_write, RAFTIFY_SECRET=secret, RAFTIFY_INSECURE="1")
        assert {node.status().security for node in cluster.nodes} == {"secret_or_plaintext"}

        monkeypatch.setenv("RAFTIFY_SECRET", secret)  # for the harness
        restart_each(cluster, wait_for_write, RAFTIFY_SECRET=secret)
        assert {node.status().security for node in cluster.nodes} == {"secret"}

    monkeypatch.delenv("RAFTIFY_SECRET")
    assert all(is_rejected(node.addr) for node in cluster.nodes)
