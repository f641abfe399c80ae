"""Settings. An error names field, value and remedy, and accepted values reach the library as they
were given."""

import inspect
import re
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Config, InitialRole, InvalidConfig, Peer, Peers, Raft, RaftConfig, ReadOnlyOption
from raftify_ffi._ffi.config import NativeConfig
from raftify_ffi._model.config import hung_program_of
from support.state_machines.stores import KeyValue

BAD: list[tuple[str, dict[str, Any]]] = [
    ("tick_interval", {"tick_interval": 0.0}),
    ("tick_interval", {"tick_interval": "fast"}),
    ("tick_interval", {"tick_interval": float("nan")}),
    ("request_timeout", {"request_timeout": -1.0}),
    ("request_timeout", {"request_timeout": True}),
    ("request_timeout", {"request_timeout": 0}),
    ("conf_change_request_timeout", {"conf_change_request_timeout": 0}),
    ("max_proposal_size", {"max_proposal_size": 0}),
    ("max_proposal_size", {"max_proposal_size": 1.5}),
    ("max_pending_bytes", {"max_pending_bytes": 5}),
    ("max_unapplied_entries", {"max_unapplied_entries": 0}),
    ("log_engine", {"log_engine": "paper"}),
    ("log_dir", {"log_dir": 7}),
    ("log_dir", {"log_dir": ""}),
    ("log_dir", {"log_dir": "not UTF-8: \udcff"}),
    ("cluster_id", {"cluster_id": "\udcff"}),
    ("terminate_on_remove", {"terminate_on_remove": 1}),
    ("on_apply_error", {"on_apply_error": "ignore"}),
    ("raft_config", {"raft_config": {}}),
    ("peers", {"initial_peers": 5}),
    ("peers", {"initial_peers": {1: "nonsense"}}),
    ("election_timeout", {"raft_config": RaftConfig(election_timeout=0.1, heartbeat_interval=0.1)}),
    ("heartbeat_interval", {"raft_config": RaftConfig(heartbeat_interval=1.0)}),
    ("bootstrap_from_snapshot", {"bootstrap_from_snapshot": "x"}),
]


@pytest.mark.parametrize(("field", "settings"), BAD)
def test_a_setting_that_cannot_work_is_named(field: str, settings: dict[str, Any]) -> None:
    with pytest.raises(InvalidConfig) as caught:
        Config(**settings)
    assert caught.value.field == field
    assert str(caught.value).startswith(f"{field}: ")
    if field in settings:
        given = settings[field]
        assert caught.value.value is given


@pytest.mark.parametrize(
    ("field", "settings"),
    [
        ("election_tick", {"election_tick": 2, "heartbeat_tick": 2}),
        ("heartbeat_tick", {"heartbeat_tick": 0}),
        ("max_inflight_msgs", {"max_inflight_msgs": 0}),
        ("election_tick", {"election_tick": -1}),
        ("election_timeout", {"election_timeout": 1.0, "election_tick": 10}),
        ("read_only_option", {"read_only_option": ReadOnlyOption.LeaseBased}),
        ("pre_vote", {"pre_vote": 1}),
    ],
)
def test_a_raft_option_that_cannot_work_is_named(field: str, settings: dict[str, Any]) -> None:
    with pytest.raises(InvalidConfig) as caught:
        RaftConfig(**settings)
    assert caught.value.field == field


@pytest.mark.parametrize(
    ("field", "settings"),
    [
        ("initial_peers", {"initial_peers": {"first": "127.0.0.1:1"}}),
        ("initial_peers.2", {"initial_peers": {2: {"role": "learner"}}}),
        ("initial_peers.2", {"initial_peers": {2: {"addr": "127.0.0.1:2", "role": "watcher"}}}),
        ("initial_peers.2", {"initial_peers": {2: {"addr": "nowhere"}}}),
        ("raft", {"raft": 3}),
        ("read_only_option", {"raft": {"read_only_option": "safe"}}),
        ("nothing", {"nothing": 1}),
        ("raft.nothing", {"raft": {"nothing": 1}}),
        ("tls.nothing", {"tls": {"nothing": 1}}),
        ("7", {7: 1}),
    ],
)
def test_plain_data_that_cannot_work_is_named(field: str, settings: dict[str, Any]) -> None:
    with pytest.raises(InvalidConfig) as caught:
        Config.from_dict(settings)
    assert caught.value.field == field


@pytest.mark.parametrize(
    ("meant", "settings"),
    [("request_timeout", {"request_timout": 3}), ("raft.election_tick", {"raft": {"election_ticks": 3}})],
)
def test_a_name_with_a_slip_is_told_with_the_one_that_was_meant(meant: str, settings: dict[str, Any]) -> None:
    with pytest.raises(InvalidConfig, match=f"did you mean {meant}\\?"):
        Config.from_dict(settings)


def test_what_is_no_mapping_is_no_plain_data() -> None:
    nothing: Any = None
    with pytest.raises(InvalidConfig, match="settings must be a mapping, not None"):
        Config.from_dict(nothing)


@pytest.mark.parametrize(
    "name",
    ["log_dir", "tick_interval", "cluster_id", "conf_change_request_timeout", "request_timeout", "on_apply_error"],
)
def test_none_stands_for_the_default(name: str) -> None:
    settings: dict[str, Any] = {name: None}
    assert getattr(Config(**settings), name) == getattr(Config(), name)


def test_none_stands_for_the_default_of_every_raft_option() -> None:
    nothing: dict[str, Any] = dict.fromkeys(RaftConfig.__dataclass_fields__)
    assert RaftConfig(**nothing).settings(0.1) == RaftConfig().settings(0.1)


def test_the_names_of_earlier_releases_are_taken() -> None:
    config = Config(
        RaftConfig(id=1, election_tick=10, heartbeat_tick=3, omit_heartbeat_log=True),
        "./logs",
        False,
        "./logs",
        1 << 30,
        120.0,
        0.1,
        1 << 30,
        "default",
        False,
        2.0,
        initial_peers=Peers({1: "127.0.0.1:60061"}),
        restore_wal_from=1,
        restore_wal_snapshot_from=1,
    )
    assert config.settings()["election_tick"] == 10
    assert config.settings()["snapshot_interval"] == 120.0
    assert dict(config.initial_peers or {}) == {1: "127.0.0.1:60061"}


@pytest.mark.parametrize(
    "settings",
    [
        {"max_proposal_size": "64KiB", "raft": {"max_uncommitted_size": "1MiB"}},
        {"max_proposal_size": "1GiB"},
        {"max_proposal_size": "300MiB", "max_inflight_bytes": "300MiB"},
        {"replace_lost_voters": 7, "tick_interval": 0.07},
    ],
)
def test_a_setting_is_compared_with_the_value_that_another_has_in_effect(settings: dict[str, Any]) -> None:
    assert Config.from_dict(settings) != Config()


def test_a_limit_below_the_largest_proposal_is_rejected() -> None:
    with pytest.raises(InvalidConfig, match="max_uncommitted_size: 1048576 is below max_proposal_size"):
        Config(RaftConfig(max_uncommitted_size="1MiB"))


@pytest.mark.parametrize(
    ("text", "hung_program"),
    [
        ("raft.election_timeout = 0.2", 3.0),
        ("raft.election_timeout = '50ms'", 3.0),
        ("raft.election_timeout = 2", 6.0),
        ("raft = {election_timeout = 0.5, heartbeat_tick = 1}", 1.5),
        ("raft = {election_timeout = 0.25, heartbeat_tick = 1}", 0.9),
        ("tick_interval = 0.02", 0.6),
    ],
)
def test_only_settings_in_ticks_shorten_the_limit_for_the_application(
    tmp_path: Path, text: str, hung_program: float
) -> None:
    path = tmp_path / "node.toml"
    path.write_text(text)
    assert hung_program_of(Config.from_toml(path)) == pytest.approx(hung_program)


def test_a_file_says_the_same_as_keywords(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(
        'log_dir = "data"\nrequest_timeout = 3\n[raft]\nelection_tick = 20\n[initial_peers]\n1 = "127.0.0.1:60061"\n'
        '2 = {addr = "127.0.0.1:60062", role = "learner"}\n'
    )
    expected = Config(
        RaftConfig(election_tick=20),
        log_dir="data",
        request_timeout=3,
        initial_peers={1: "127.0.0.1:60061", 2: Peer("127.0.0.1:60062", InitialRole.LEARNER)},
    )
    config = Config.from_toml(path)
    assert config == expected
    assert {node_id: peer.role.name for node_id, peer in (config.initial_peers or {}).items()} == {
        1: "VOTER",
        2: "LEARNER",
    }


@pytest.mark.parametrize(
    "text", ["nonsense = 1", "[raft]\nnonsense = 1", "not toml", "log_dir = 5", "log_dir = '\xff'"]
)
def test_a_file_that_cannot_work_is_an_invalid_config(tmp_path: Path, text: str) -> None:
    path = tmp_path / "node.toml"
    path.write_bytes(text.encode("latin-1"))
    with pytest.raises(InvalidConfig):
        Config.from_toml(path)


@pytest.mark.parametrize("language", ["Ruby\n3", "x" * 65])
def test_a_language_is_one_line_that_can_be_shown(language: str) -> None:
    with pytest.raises(InvalidConfig, match=r"language: .* is not one line of at most 64 characters"):
        NativeConfig({"language": language})


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ('[peers]\n1 = "a:1"\n', r"^peers: .* belong in the table \[initial_peers\]"),
        ('[raft.peers]\n1 = "a:1"\n', r"^raft.peers: .* belong in the table \[initial_peers\]"),
        ("election_tick = 10\n", r"^election_tick: this setting belongs in the table \[raft\]"),
        ("[raft]\nsnapshot_entries = 10\n", r"^raft.snapshot_entries: this setting belongs at the top level"),
        ('tls_cert = "c.pem"\n', r"^tls_cert: this setting belongs in the table \[tls\] as cert"),
        (
            '[initial_peers]\n1 = "a:1"\nlog_dir = "."\n',
            r"^initial_peers.log_dir: this setting belongs at the top level",
        ),
        ("[initial_peers]\npriority = 1\n", r"^initial_peers.priority: this setting belongs in the table \[raft\]"),
        ("id = 2\n", r"^id: pass the node's id to serve with --id"),
        ("[raft]\nelection_tik = 10\n", r"did you mean raft.election_tick\?"),
    ],
)
def test_a_setting_in_the_wrong_table_is_sent_to_the_right_one(tmp_path: Path, text: str, said: str) -> None:
    (tmp_path / "node.toml").write_text(text)
    with pytest.raises(InvalidConfig, match=said):
        Config.from_toml(tmp_path / "node.toml")


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("lmdb_map_size = 5", "lmdb_map_size is a setting of raftify-py that has no effect"),
        ("raft.applied = 5", "raft.applied is a setting of raftify-py that has no effect"),
        ("raft.priority = 1\nraft_config.priority = 2", "raft_config has no effect beside raft"),
        ('initial_peers.1 = {addr = "a:1", rol = "learner"}', "initial_peers.1: 'rol' has no effect"),
        ('initial_peers = {1 = "a:1", 01 = "b:1"}', "node 1 is listed twice"),
        ("raft.id = 2", "node 1 ignores the setting raft.id = 2"),
    ],
)
def test_no_key_of_a_file_is_ignored_silently(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, text: str, warning: str
) -> None:
    (tmp_path / "node.toml").write_text(text)
    Raft.build(1, "a:1", KeyValue(), Config.from_toml(tmp_path / "node.toml"))
    assert warning in caplog.text


@pytest.mark.parametrize("settings", [Config, RaftConfig])
def test_every_size_setting_takes_a_unit(settings: Any) -> None:
    names = [name for name in inspect.signature(settings).parameters if re.search("(bytes|size|quota)($|_per)", name)]
    for name in set(names) - {"lmdb_map_size", "enforce_state_quota"}:
        for text, size in (("64MiB", 64 << 20), (" 0.06 gb", 60_000_000), ("60_000_000", 60_000_000)):
            assert settings(**{name: text}) == settings(**{name: size}), name
        for text in ("1,5GiB", "1 500MB", "0.5", "-1MB", "lots"):
            with pytest.raises(InvalidConfig, match=f"{name}: .* such as 500MB or 2GiB"):
                settings(**{name: text})


def test_a_file_takes_the_sizes_of_the_command_line(tmp_path: Path) -> None:
    for text, size in (("2GiB", 2 << 30), ("none", 0)):
        (tmp_path / "node.toml").write_text(f'state_quota = "{text}"')
        assert Config.from_toml(tmp_path / "node.toml").state_quota == size


@pytest.mark.parametrize(
    ("line", "name"), [("log_dir =\xa0'a'", "no-break space"), ("log_dir = \u201ca\u201d", "quotation mark")]
)
def test_a_character_that_was_pasted_from_a_web_page_is_named(tmp_path: Path, line: str, name: str) -> None:
    (tmp_path / "node.toml").write_text(f"# settings\n{line}\n", "utf-8", newline="\r\n")
    with pytest.raises(InvalidConfig, match=f"line 2.*retype .*{name}"):
        Config.from_toml(tmp_path / "node.toml")


def test_a_file_means_the_same_however_an_editor_has_saved_it(tmp_path: Path) -> None:
    path, text = tmp_path / "node.toml", 'log_dir = "Ablage für Köln"\n[raft]\nelection_tick = 20\n'
    path.write_bytes(text.encode())
    clean = Config.from_toml(path)
    for encoded in (text.encode("utf-8-sig"), text.replace("\n", "\r\n").encode()):
        path.write_bytes(encoded)
        assert Config.from_toml(path) == clean
    path.write_bytes(text.encode("utf-16"))
    with pytest.raises(InvalidConfig, match="the file must be saved as UTF-8"):
        Config.from_toml(path)


@pytest.mark.parametrize(("addr", "said"), [("http://a:1", "a http:// prefix"), (" a:1", "whitespace")])
def test_what_is_too_much_in_an_address_is_named(addr: str, said: str) -> None:
    with pytest.raises(InvalidConfig, match=rf"'{addr}' \(the address of node 1\) must not contain {said}"):
        Peers({1: addr})
