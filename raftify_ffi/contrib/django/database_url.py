"""Importing this module registers `raftify://` with dj-database-url and django-environ, if they are installed.

import raftify_ffi.contrib.django.database_url  # noqa: F401
"""

import functools
from contextlib import suppress
from typing import Any, Final
from urllib.parse import parse_qs, urlparse

from ..._model.url import SCHEMES

_ENGINE: Final = "raftify_ffi.contrib.django.db"


def _register_with_dj_database_url() -> None:
    import dj_database_url

    for scheme in SCHEMES:
        dj_database_url.register(scheme, _ENGINE)


def _register_with_django_environ() -> None:
    """Its parser keeps only the first `node`, and mangles IPv6 addresses and escapes in a URL without a path."""
    from environ import Env

    parse = Env.db_url_config.__func__

    @functools.wraps(parse)
    def db_url_config(cls: type, url: Any, *arguments: Any, **options: Any) -> Any:
        text = url.geturl() if hasattr(url, "geturl") else str(url).strip()
        if text.partition("://")[0].lower() not in SCHEMES:
            return parse(cls, url, *arguments, **options)
        parts = urlparse(text)
        config = parse(cls, parts._replace(path=parts.path or "/"), *arguments, **options)
        if nodes := parse_qs(parts.query).get("node"):
            config["OPTIONS"]["node"] = nodes
        return config

    Env.DB_SCHEMES.update(dict.fromkeys(SCHEMES, _ENGINE))
    Env.db_url_config = classmethod(db_url_config)


for _register in (_register_with_dj_database_url, _register_with_django_environ):
    with suppress(ImportError):
        _register()
