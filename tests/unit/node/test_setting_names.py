"""An unknown name of a setting raises `InvalidConfig` with advice."""

import pickle
from typing import Any

import pytest

from raftify_ffi import Config, InvalidConfig, RaftConfig, TlsConfig


@pytest.mark.parametrize(
    ("cls", "name", "advice"),
    [
        (Config, "election_timeout", "write Config(raft_config=RaftConfig(election_timeout=…))"),
        (Config, "tls_cert", "write Config(tls=TlsConfig(cert=…))"),
        (Config, "logdir", "did you mean Config(log_dir=…)?"),
        (Config, "peers", "Config(initial_peers=…)"),
        (Config, "zzz", "settings reference"),
        (RaftConfig, "tick_interval", "write Config(tick_interval=…)"),
        (TlsConfig, "servername", "TlsConfig(server_name=…)"),
    ],
)
def test_an_unknown_name_gets_advice(cls: Any, name: str, advice: str) -> None:
    with pytest.raises(InvalidConfig) as caught:
        cls(**{name: 0.2})

    error = pickle.loads(pickle.dumps(caught.value))
    assert advice in str(error) and (error.field, error.value) == (name, 0.2)
    assert isinstance(error, TypeError), "earlier releases raised that"


def test_a_subclass_can_add_settings() -> None:
    class Regional(Config):
        def __init__(self, *, region: str, **settings: Any) -> None:
            super().__init__(**settings)
            self.region = region

    assert Regional(region="eu", log_dir="data").log_dir == "data"
