"""Turns a connection URL, such as `raftify://ann:7001?node=bob:7001&foreign_keys=on`, into a session's settings."""

from sqlite3 import ProgrammingError
from typing import Final

from .._errors import InvalidConfig
from .._ffi.durations import Duration
from .._model import url as cluster_url
from .._model.credentials import Credential, Credentials
from .._sql.client.database import refuse_prefix
from .._sql.client.sessions import Settings

SQL_OPTIONS: Final = ("statement_timeout", "leader_timeout", "foreign_keys", "local")


def parse_url(
    url: str, timeout: Duration | None = None, leader_timeout: float | None = None, token: Credential | None = None
) -> Settings:
    """Returns the settings in a URL. `timeout` overrides the URL's own. `leader_timeout` is a default, which never
    shortens a timeout that the user has set."""
    try:
        cluster = cluster_url.parse_url(str(url), SQL_OPTIONS)
        refuse_prefix(cluster.prefix)
        credentials = cluster_url.combined(cluster.credentials, Credentials.of(token=token))
        settings, options = Settings(cluster.addrs, credentials, is_stale=cluster.is_stale), cluster.options
        if timeout is not None:
            settings.lock_timeout = cluster_url.duration_option("timeout", timeout)
        elif cluster.timeout is not None:
            settings.lock_timeout = cluster.timeout
        for name in options.keys() & ("statement_timeout", "leader_timeout"):
            setattr(settings, name, cluster_url.duration_option(name, options[name]))
        if settings.leader_timeout is None and leader_timeout is not None:
            own = settings.statement_timeout if "statement_timeout" in options else leader_timeout
            settings.leader_timeout = max(own, settings.lock_timeout)
        if (local := options.get("local")) is not None:
            if not cluster_url.is_node(local):
                raise ProgrammingError(f"local={local!r}: it must be the HOST:PORT of the node on this host")
            settings.local = local
        enforced = cluster_url.flag_option("foreign_keys", options.get("foreign_keys", "off"))
    except InvalidConfig as error:
        raise ProgrammingError(str(error)) from None
    settings.pragmas["foreign_keys"] = int(enforced)
    return settings
