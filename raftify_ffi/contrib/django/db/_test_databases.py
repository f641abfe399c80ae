"""The databases of `manage.py test`. Each is a temporary node, and so is each clone for `--parallel`."""

from __future__ import annotations

import re
import sys
import tempfile
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.base.creation import BaseDatabaseCreation

from .._temporary_node import TemporaryNode, free_address
from ._functions import ON_CONNECT
from ._settings import release_client, setting_name


class TemporaryUrl(str):
    """The `NAME` of a test database. Django copies it to mirrors and to worker processes, with the URLs of its clones."""

    clones: dict[str, TemporaryUrl]


def is_real_database_in_tests(connection: Any) -> bool:
    """Django creates only the databases that test cases declare, and leaves the other aliases as they are."""
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data") and not isinstance(connection.settings_dict["NAME"], TemporaryUrl)


def refuse_real_database_in_tests(connection: Any) -> None:
    if is_real_database_in_tests(connection):
        alias = connection.settings_dict["TEST"]["MIRROR"] or connection.alias
        raise ImproperlyConfigured(
            f"a test tried to use the real cluster of {setting_name(connection)}; make the query in a "
            f"django.test.TestCase that has {alias!r} in its `databases`"
        )


class DatabaseCreation(BaseDatabaseCreation):  # type: ignore[misc]
    @cached_property
    def _nodes(self) -> dict[str, TemporaryNode]:
        return {}

    @cached_property
    def _url(self) -> TemporaryUrl:
        return self._new_url()

    @property
    def _kept_file(self) -> Path:
        """The backup in which `--keepdb` keeps the database."""
        name = self.connection.settings_dict["TEST"]["NAME"] or f"test_{self.connection.alias}"
        return Path(re.sub(r"[^\w.-]", "_", str(name))[-60:] + ".raftify")

    def _new_url(self) -> TemporaryUrl:
        """Returns a URL with a free port, and the timeouts of the real one."""
        options = parse_qsl(str(self.connection.settings_dict["NAME"]).partition("?")[2])
        query = urlencode([(name, value) for name, value in options if name.endswith("timeout")])
        url = TemporaryUrl(f"raftify://{free_address()}?{query}".removesuffix("?"))
        url.clones = {}
        return url

    def _start(self, url: str, backup: Path | None) -> None:
        on_connect = self.connection.settings_dict["TEST"].get("ON_CONNECT", ON_CONNECT)
        try:
            self._nodes[url] = TemporaryNode(url, on_connect, backup)
        except ChildProcessError as error:
            kept = f", or delete {backup}" if backup == self._kept_file else ""
            setting = setting_name(self.connection, "TEST", "ON_CONNECT")
            raise ImproperlyConfigured(f"the test database did not start: {error}; check {setting}{kept}") from None

    def test_db_signature(self) -> tuple[str, ...]:
        """Aliases of one cluster share a test database."""
        settings = self.connection.settings_dict
        return settings["ENGINE"], settings["NAME"] or self.connection.alias, settings["TEST"]["NAME"]

    def _get_test_db_name(self) -> str:
        return self._url

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:
        if not keepdb:
            self._kept_file.unlink(missing_ok=True)
        self._start(self._url, self._kept_file if self._kept_file.exists() else None)
        return self._url

    def set_as_test_mirror(self, primary_settings_dict: dict[str, Any]) -> None:
        self.connection.close()  # it may have been opened on the real cluster
        super().set_as_test_mirror(primary_settings_dict)

    def _clone_test_db(self, suffix: str, verbosity: int, keepdb: bool = False) -> None:
        url = self._url.clones[suffix] = self._new_url()
        with tempfile.TemporaryDirectory() as directory:
            self._nodes[self._url].save(backup := Path(directory, "backup"))
            self._start(url, backup)

    def get_test_db_clone_settings(self, suffix: str) -> dict[str, Any]:
        url = self.connection.settings_dict["NAME"]
        return {**self.connection.settings_dict, "NAME": url.clones[suffix] if isinstance(url, TemporaryUrl) else url}

    def destroy_test_db(
        self, old_database_name: str | None = None, verbosity: int = 1, keepdb: bool = False, suffix: str | None = None
    ) -> None:
        url = self._url if suffix is None else self._url.clones[suffix]
        super().destroy_test_db(old_database_name, verbosity, keepdb, suffix)
        release_client(url)
        node = self._nodes.pop(url)
        if keepdb and suffix is None:
            self._kept_file.unlink(missing_ok=True)
            node.save(self._kept_file)
        node.stop()

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        """The node stops with `--keepdb` too, so `destroy_test_db` does that."""
