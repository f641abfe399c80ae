"""The classes that wrap a single string: paths, and pydantic's URLs and secrets. It does not import pydantic for them."""

import functools
from collections.abc import Callable
from pathlib import PurePath
from typing import Any, Final, cast

lazy import pydantic

SECRET_NAMES: Final = frozenset(("SecretStr", "SecretBytes"))
#: Stored types have these names, so never remove one.
URL_NAMES: Final = frozenset(
    [
        "AnyUrl",
        "AnyHttpUrl",
        "HttpUrl",
        "AnyWebsocketUrl",
        "WebsocketUrl",
        "FileUrl",
        "FtpUrl",
        "AmqpDsn",
        "ClickHouseDsn",
        "CockroachDsn",
        "KafkaDsn",
        "MariaDBDsn",
        "MongoDsn",
        "MySQLDsn",
        "NatsDsn",
        "PostgresDsn",
        "RedisDsn",
        "SnowflakeDsn",
    ]
)
PATH_NAME: Final = "Path"


def _wrapper_name(cls: Any) -> str | None:
    if issubclass(cls, PurePath):
        return PATH_NAME
    names = (base.__name__ for base in cls.__mro__ if base.__module__.startswith("pydantic."))
    return next((name for name in names if name in URL_NAMES or name in SECRET_NAMES), None)


#: Returns the name that stored types have for such a class and its subclasses, and None for any other class.
wrapper_name: Final = cast("Callable[[type[Any]], str | None]", functools.lru_cache(maxsize=1024)(_wrapper_name))


def unwrapped(value: Any) -> Any:
    """Returns the string or the bytes within an instance of such a class."""
    return value.get_secret_value() if wrapper_name(type(value)) in SECRET_NAMES else str(value)


def parse_url(cls: Any, text: str) -> Any:
    """Raises `ValueError`. pydantic's own error would repeat the URL, which may contain a password."""
    try:
        return cls(text)
    except pydantic.ValidationError as error:
        raise ValueError(f"invalid {cls.__name__}: {error.errors()[0]['msg']}") from None


def normalized_url(name: str, text: str) -> str:
    """Returns a URL as pydantic's class of that name stores it. Raises `ValueError` if it is invalid."""
    return str(parse_url(getattr(pydantic, name), text))
