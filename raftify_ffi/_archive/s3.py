"""An archive in S3 or a compatible store.

The errors of obstore quote URLs and the server's replies, which can contain keys and session tokens. So their text is
never passed on: a message has only the parts that `_reason` recognises.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from itertools import islice
from typing import Any, Final

import obstore
from obstore.exceptions import BaseError
from obstore.store import S3Store

from .._errors import InvalidConfig, StorageError
from .._model.paths import unquoted
from .destination import PIECE_BYTES

_URL: Final = re.compile(r"(?i)s3://([a-z0-9][a-z0-9._-]*)((?:/[^/?#@\x00-\x1f]+)*)/*")
_ENDPOINT: Final = re.compile(r"(?i)https?://([\w.-]+|\[[0-9a-f:.]+\])(:\d{1,5})?(/[\w./-]*)?", re.ASCII)
#: The settings that become a part of each request, with their variables. obstore panics if one is malformed.
_VARIABLES: Final = {
    "access_key_id": ("AWS_ACCESS_KEY_ID",),
    "secret_access_key": ("AWS_SECRET_ACCESS_KEY",),
    "session_token": ("AWS_SESSION_TOKEN",),
    "region": ("AWS_REGION", "AWS_DEFAULT_REGION"),
    "aws_endpoint_url_s3": ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
}
_PART_BYTES: Final = 8 << 20
_MAX_PARTS: Final = 10_000
_MAX_KEYS_PER_REQUEST: Final = 1000
#: A download may take any time, as long as data arrives. The second limit also applies to uploading each part.
_TIMEOUTS: Final = {"timeout": timedelta(days=1), "read_timeout": timedelta(minutes=2)}
_REASONS: Final = (
    r"<Code>([A-Za-z]{1,40})</Code>",
    r"status code: (\d{3}[A-Za-z ]{0,40})",
    r"(?i)(connection ?refused|connection ?reset|dns error|timed ?out|invalid ?(?:peer )?certificate|redirect)",
)


class S3:
    """A `Destination` at `s3://bucket/prefix`. The `AWS_*` variables have its credentials, region and endpoint."""

    def __init__(self, url: str) -> None:
        if (found := _URL.fullmatch(url)) is None:
            raise InvalidConfig(
                "the archive's URL is not of the form s3://bucket/prefix; put credentials in AWS_ACCESS_KEY_ID and "
                "AWS_SECRET_ACCESS_KEY, and the server in AWS_ENDPOINT_URL"
            )
        self.name = f"s3://{found[1]}{found[2]}"
        settings = _settings()
        allows_http = settings.get("aws_endpoint_url_s3", "").lower().startswith("http:")
        options: Any = {**_TIMEOUTS, "allow_http": allows_http}
        with self._failing_to("use the settings"):
            self._store = S3Store(found[1], prefix=found[2][1:] or None, client_options=options, **settings)

    def put(self, key: str, pieces: Iterable[bytes], size: int) -> None:
        with self._failing_to(f"write {key}"):
            if size <= _PART_BYTES:
                obstore.put(self._store, key, b"".join(pieces), use_multipart=False)
            else:
                part_bytes = max(_PART_BYTES, size // _MAX_PARTS + 1)
                obstore.put(self._store, key, iter(pieces), chunk_size=part_bytes, max_concurrency=2)

    def get(self, key: str) -> Iterator[bytes]:
        with self._failing_to(f"read {key}"), suppress(FileNotFoundError):
            yield from map(bytes, obstore.get(self._store, key).stream(PIECE_BYTES))
            return
        raise FileNotFoundError(key)

    def keys(self, folder: str, after: str = "") -> Iterator[str]:
        with self._failing_to(f"list {folder}"):
            for page in obstore.list(self._store, folder, offset=after or None, chunk_size=_MAX_KEYS_PER_REQUEST):
                for found in page:
                    if found["path"] <= after:
                        raise StorageError(f"{self.name}: the bucket does not list keys in order; use another kind")
                    yield (after := found["path"])

    def folders(self, folder: str) -> list[str]:
        with self._failing_to(f"list {folder or 'the archive'}"):
            found = obstore.list_with_delimiter(self._store, folder or None)
        return sorted(path.rpartition("/")[2] for path in found["common_prefixes"])

    def delete(self, keys: Iterable[str]) -> None:
        remaining = iter(keys)
        while batch := list(islice(remaining, _MAX_KEYS_PER_REQUEST)):
            with self._failing_to(f"delete {batch[0]}"):
                obstore.delete(self._store, batch)

    @contextmanager
    def _failing_to(self, action: str) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            raise StorageError(
                f"{self.name}: cannot {action}: {_reason(error)}; check the bucket, the server, and the variables "
                "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL",
                path=self.name,
            ) from None


def _settings() -> dict[str, Any]:
    settings = {}
    for setting, names in _VARIABLES.items():
        if name := next((name for name in names if unquoted(os.environ.get(name, ""))), None):
            settings[setting] = value = unquoted(os.environ[name])
            if "ENDPOINT" in name and not _ENDPOINT.fullmatch(value):
                raise InvalidConfig(f"{name} is not valid; set it to a URL such as https://host:9000, without a user")
            if not re.fullmatch(r"[\w-]+" if setting == "region" else r"[ -~]+", value, re.ASCII):
                raise InvalidConfig(f"{name} contains characters that it cannot have; check how it is set")
    return settings


def _reason(error: Exception) -> str:
    text = str(error)
    reason = next((found[1] for pattern in _REASONS if (found := re.search(pattern, text))), "the request failed")
    # obstore asks the instance metadata service for credentials if the environment has none.
    return f"no credentials were found ({reason})" if "/latest/api/token" in text else reason
