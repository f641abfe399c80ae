"""The databases of `manage.py test`. Each is a temporary node, and so is each clone for `--parallel`."""

import atexit
import re
import tempfile
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from django.core.exceptions import ImproperlyConfigured
from django.db import OperationalError, connections
from django.db.backends.base.creation import BaseDatabaseCreation

from .._temporary_node import TemporaryNode, free_address
from .._test_cluster import is_test_environment
from ._connection import forget_cluster
from ._functions import ON_CONNECT
from ._settings import TemporaryUrl, setting_name, temporary_url


class RealDatabaseInTests(ImproperlyConfigured, OperationalError):  # type: ignore[misc]
    """It is also a database error, because modules that query at import catch those."""


def is_real_database_in_tests(connection: Any) -> bool:
    """Django creates only the databases that test cases declare, and leaves the other aliases as they are."""
    return is_test_environment() and not isinstance(connection.settings_dict["NAME"], TemporaryUrl)


def refuse_real_database_in_tests(connection: Any) -> None:
    if is_real_database_in_tests(connection):
        alias = connection.settings_dict["TEST"]["MIRROR"] or connection.alias
        raise RealDatabaseInTests(
            f"a test tried to use the real cluster of {setting_name(connection)}; make the query in a "
            f"django.test.TestCase that has {alias!r} in its `databases`"
        )


def _file_stem(name: object) -> str:
    return re.sub(r"[^\w.-]", "_", str(name))[-60:]


class DatabaseCreation(BaseDatabaseCreation):  # type: ignore[misc]
    @cached_property
    def _nodes(self) -> dict[str, TemporaryNode]:
        return {}

    @cached_property
    def _url(self) -> TemporaryUrl:
        return self._new_url()

    @cached_property
    def _kept_file(self) -> Path:
        """The backup in which `--keepdb` keeps the database. Tests may change the working directory."""
        alias, name = self.connection.alias, self.connection.settings_dict["TEST"]["NAME"]
        stem = _file_stem(name or f"test_{alias}")
        others = (settings["TEST"]["NAME"] for other, settings in connections.settings.items() if other != alias)
        if name and stem in map(_file_stem, others):  # pytest-xdist gives all aliases without a NAME the same one
            stem += "." + _file_stem(alias)
        return Path(f"{stem}.raftify").absolute()

    def _new_url(self) -> TemporaryUrl:
        return temporary_url(self.connection.settings_dict, free_address())

    def _start(self, url: str, backup: Path | None) -> None:
        on_connect = self.connection.settings_dict["TEST"].get("ON_CONNECT")
        try:
            self._nodes[url] = TemporaryNode(urlsplit(url).netloc, str(on_connect or ON_CONNECT), backup)
        except ChildProcessError as error:
            kept = f", or delete {backup}" if backup == self._kept_file else ""
            setting = setting_name(self.connection, "TEST", "ON_CONNECT")
            raise ImproperlyConfigured(f"the test database did not start: {error}; check {setting}{kept}") from None

    def test_db_signature(self) -> tuple[str, ...]:
        """Aliases of one cluster share a test database."""
        settings = self.connection.settings_dict
        cluster = settings["NAME"] or (settings["HOST"] and f"{settings['HOST']}:{settings['PORT']}")
        return settings["ENGINE"], cluster or self.connection.alias, settings["TEST"]["NAME"]

    def create_test_db(self, *arguments: Any, **options: Any) -> Any:
        """A database that is never destroyed is kept, as on a server. pytest-django's `--reuse-db` relies on that."""
        name = super().create_test_db(*arguments, **options)
        atexit.register(self._stop, self._url, keep=True)
        return name

    def _stop(self, url: str, *, keep: bool) -> None:
        if (node := self._nodes.pop(url, None)) is not None:
            node.stop(self._kept_file if keep else None)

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
        forget_cluster(url)
        self._stop(url, keep=keepdb and suffix is None)

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        """The node stops with `--keepdb` too, so `destroy_test_db` does that."""
