"""A plaintext cluster of 0.9.0 is upgraded and gets a secret in the same restarts, while clients write."""

from pathlib import Path

import pytest

from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, serve
from support.node.secret_changes import add_secret

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]


def test_a_plaintext_cluster_of_0_9_0_gets_a_secret_under_load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with ProcessCluster(tmp_path, serve(environment=older_environment())) as cluster:
        assert cluster[1].status().security is None
        add_secret(cluster, monkeypatch)
