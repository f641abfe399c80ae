"""Programs for 0.1.67 and 0.1.78: `run()` ends with the node, members come from the configuration,
and handles do the rest."""

import logging
from pathlib import Path
from typing import Any

import pytest

import raftify_ffi
from raftify_ffi import NoLeader, RaftServiceClient
from raftify_ffi._ffi.logs import loggers_of
from raftify_ffi.compat import (
    Config,
    InitialRole,
    Peer,
    Peers,
    Raft,
    RaftConfig,
    Slogger,
)
from support.compat.raftify_py_stores import HashStore, Log
from support.harness import free_addrs, quick_config
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT


async def test_elsewhere_such_a_node_waits_and_says_how_it_is_joined(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    async with raftify_ffi.Raft.build(5, addr, HashStore(), quick_config(tmp_path)) as raft:
        advice = f"ticket.*raftify_cli member add ADDR 5 {addr}"
        await times_out(lambda timeout: raft.propose(b"a=1", timeout=timeout), NoLeader, advice)


def test_records_come_by_the_levels_of_the_interface(capsys: pytest.CaptureFixture[str]) -> None:
    log = Log("warn")
    log.warning = lambda text: log.said.append(("warning", text))  # type: ignore[attr-defined]
    logger = loggers_of(log)["raft"]
    logger.setLevel(1)
    for level in (5, 10, 20, 30, 40, 50):
        logger.log(level, "%d", level)
    names = ("trace", "debug", "info", "warning", "error", "fatal")
    assert log.said == [(name, str(level)) for name, level in zip(names, (5, 10, 20, 30, 40, 50))]
    del log.error  # type: ignore[attr-defined]
    logger.error("lost")
    assert "lost" in capsys.readouterr().err
    own = logging.getLogger("a program's")
    assert loggers_of(own)["storage"] is own


async def test_a_name_for_others_and_an_address_to_listen_at(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    port = addr.rpartition(":")[2]
    peers = Peers({1: Peer(f"localhost:{port}", InitialRole.VOTER)})
    config = Config(RaftConfig(), str(tmp_path), initial_peers=peers)
    assert peers.get_node_id_by_addr(addr) == 1
    raft = Raft.bootstrap(1, addr, HashStore(), config)
    assert (raft.addr, raft.config.listen_addr, config.listen_addr) == (f"localhost:{port}", addr, None)
    running = raft.run()
    async with await RaftServiceClient.build(addr) as client:
        await client.propose(b"a=1", timeout=TIMEOUT)
    await raft.close()
    await running


def test_arguments_have_their_other_names(tmp_path: Path) -> None:
    (addr,) = free_addrs(1)
    store = HashStore()
    given: dict[str, Any] = {"addr": addr, "fsm": store, "config": quick_config(tmp_path), "initial_peers": {1: addr}}
    raft: raftify_ffi.Raft[Any] = raftify_ffi.Raft.build(1, **given)
    assert (raft.addr, raft.store, raft.config) == (addr, store, quick_config(tmp_path))
    with pytest.raises(TypeError, match="fsm"):
        raftify_ffi.Raft.build(1, addr, store=store, fsm=store)  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="store"):
        raftify_ffi.Raft.build(1, addr, store, fsm=store)  # type: ignore[call-arg]


def test_a_slogger_speaks_to_logging(caplog: pytest.LogCaptureFixture) -> None:
    logger = Slogger.default()
    with caplog.at_level(1, "raftify"):
        for say in (logger.trace, logger.debug, logger.info, logger.warn, logger.error, logger.fatal):
            say("text")
    said = [(record.name, record.levelno) for record in caplog.records]
    assert said == [("raftify", level) for level in (5, logging.DEBUG, 20, 30, 40, 50)]
