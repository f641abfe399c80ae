"""An archive in S3 or a compatible store.

The errors of obstore quote URLs and the server's replies, which can contain keys and session tokens. So their text is
never passed on: a message has only the parts that `_reason` recognises, without anything that looks like a key.
"""

import ipaddress
import os
import re
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from itertools import batched
from pathlib import Path
from typing import Any, Final

import obstore
from obstore.exceptions import BaseError
from obstore.store import S3Store

from .._errors import InvalidConfig, StorageError
from .._model.paths import expand_path, unquoted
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
_CONCURRENT_PARTS: Final = 2
#: How long a request may receive nothing. obstore also applies that to uploading a whole part, so
#: large uploads get a longer timeout once the link has proved too slow. The last suits 80 kbit/s.
_TIMEOUTS_S: Final = (120.0, 480.0, 1800.0)
_NOT_IMPLEMENTED: Final = 501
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
        self.name = self.location = f"s3://{found[1]}{found[2]}"
        self._settings = {"bucket": found[1], "prefix": found[2][1:] or None, **_settings()}
        allows_http = self._settings.get("aws_endpoint_url_s3", "").lower().startswith("http:")
        self._options = {"timeout": timedelta(days=1), "allow_http": allows_http, **_certificates()}
        self._has_answered = False
        self._stores = self._open_stores()
        self._upload_timeout = _TIMEOUTS_S[0]

    @property
    def _store(self) -> S3Store:
        return self._stores[_TIMEOUTS_S[0]]

    def _open_stores(self, **more: Any) -> dict[float, S3Store]:
        """Returns a client for each timeout."""
        stores = {}
        with self._failing_to("use the settings"):
            for timeout in _TIMEOUTS_S:
                options: Any = {**self._options, "read_timeout": timedelta(seconds=timeout)}
                stores[timeout] = S3Store(client_options=options, **self._settings, **more)
        return stores

    def put(self, key: str, pieces: Iterable[bytes], size: int) -> None:
        if size <= PIECE_BYTES:
            return self._put(key, pieces, size, _TIMEOUTS_S[0])

        timeout = self._upload_timeout
        started = time.monotonic()
        try:
            self._put(key, pieces, size, timeout)
        except StorageError:
            # If small requests fail too, this is an outage and not a slow link.
            if time.monotonic() - started >= timeout and self._is_reachable():
                self._upload_timeout = _timeout_above(timeout)
            raise

        seconds_per_part = (time.monotonic() - started) * _CONCURRENT_PARTS * _PART_BYTES / size
        self._upload_timeout = min(timeout, _timeout_above(2 * seconds_per_part))

    def _is_reachable(self) -> bool:
        with suppress(StorageError):
            self.folders("")
            return True
        return False

    def _put(self, key: str, pieces: Iterable[bytes], size: int, timeout: float) -> None:
        with self._failing_to(f"write {key}"):
            data = b"".join(pieces) if size <= _PART_BYTES else iter(pieces)
            try:
                _upload(self._stores[timeout], key, data, size)
            except BaseError as error:
                # A bucket that forbids overwriting rejects the retry of an upload whose reply was lost.
                if 400 <= _status(error) < 500 and self._has(key):
                    return
                if _status(error) != 400 or not isinstance(data, bytes):
                    raise
                # Object Lock requires a checksum header, which some other stores reject. The first object is a small one.
                stores = self._open_stores(checksum_algorithm="SHA256")
                _upload(stores[timeout], key, data, size)
                self._stores = stores

    def _has(self, key: str) -> bool:
        with suppress(BaseError, FileNotFoundError):
            return bool(obstore.head(self._store, key))
        return False

    def get(self, key: str, offset: int = 0) -> Iterator[bytes]:
        options: Any = {"range": {"offset": offset}} if offset else None
        with self._failing_to(f"read {key}"), suppress(FileNotFoundError):
            yield from map(bytes, obstore.get(self._store, key, options=options).stream(PIECE_BYTES))
            return
        raise FileNotFoundError(key)

    def objects(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        with self._failing_to(f"list {folder}"):
            for page in obstore.list(self._store, folder, offset=after or None, chunk_size=_MAX_KEYS_PER_REQUEST):
                for found in page:
                    if found["path"] <= after:
                        raise StorageError(f"{self.name}: the bucket does not list keys in order; use another kind")
                    yield (after := found["path"]), found["size"]

    def folders(self, folder: str) -> list[str]:
        with self._failing_to(f"list {folder or 'the archive'}"):
            found = obstore.list_with_delimiter(self._store, folder or None)
        self._has_answered = True
        return sorted(path.rpartition("/")[2] for path in found["common_prefixes"])

    def delete(self, keys: Iterable[str]) -> None:
        for batch in batched(keys, _MAX_KEYS_PER_REQUEST):
            with self._failing_to(f"delete {batch[0]}"):
                obstore.delete(self._store, batch)

    @contextmanager
    def _failing_to(self, action: str) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            status = _status(error)
            self._has_answered |= bool(status)
            raise StorageError(
                f"{self.name}: cannot {action}: {_reason(error)}; check the bucket, the server, and the variables "
                "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL",
                path=self.name,
                # A server that has never answered is more likely to be a wrong setting than an outage.
                retryable=_is_temporary(status) if status else self._has_answered,
            ) from None


def _timeout_above(seconds: float) -> float:
    return next((timeout for timeout in _TIMEOUTS_S if timeout > seconds), _TIMEOUTS_S[-1])


def _is_temporary(status: int) -> bool:
    return status in (408, 429) or (status >= 500 and status != _NOT_IMPLEMENTED)


def _upload(store: S3Store, key: str, data: bytes | Iterator[bytes], size: int) -> None:
    part_bytes = max(_PART_BYTES, size // _MAX_PARTS + 1)
    obstore.put(
        store, key, data, use_multipart=size > _PART_BYTES, chunk_size=part_bytes, max_concurrency=_CONCURRENT_PARTS
    )


def _settings() -> dict[str, Any]:
    settings = {}
    for setting, names in _VARIABLES.items():
        if name := next((name for name in names if unquoted(os.environ.get(name, ""))), None):
            settings[setting] = value = unquoted(os.environ[name])
            if "ENDPOINT" in name and not _is_endpoint(value):
                raise InvalidConfig(f"{name} is not valid; set it to a URL such as https://host:9000, without a user")
            if not re.fullmatch(r"[\w-]+" if setting == "region" else r"[ -~]+", value, re.ASCII):
                raise InvalidConfig(f"{name} contains characters that it cannot have; check how it is set")
    return settings


def _is_endpoint(url: str) -> bool:
    if (found := _ENDPOINT.fullmatch(url)) is None or int((found[2] or ":0")[1:]) > 65535:
        return False
    try:
        return not re.search(r"(^|\.)\d+\.?$|]", found[1]) or bool(ipaddress.ip_address(found[1].strip("[]")))
    except ValueError:
        return False


def _certificates() -> dict[str, bytes]:
    if not unquoted(path := os.environ.get("AWS_CA_BUNDLE", "")):
        return {}
    try:
        text = Path(expand_path("AWS_CA_BUNDLE", path)).read_bytes()
    except OSError as error:
        raise InvalidConfig(f"AWS_CA_BUNDLE: cannot read {path!r}: {error.strerror}; check the path") from None
    if (start := text.find(b"-----BEGIN CERTIFICATE-----")) < 0:
        raise InvalidConfig(f"AWS_CA_BUNDLE: {path!r} has no certificate; save it in PEM format, as UTF-8")
    return {"root_certificate": text[start:]}


def _status(error: Exception) -> int:
    """Returns the HTTP status of a failed request, or 0 if there was no complete reply."""
    found = re.search(r"status code: (\d{3})", str(error))
    return int(found[1]) if found else 0


def _reason(error: Exception) -> str:
    text = str(error)
    reason = next((found[1] for pattern in _REASONS if (found := re.search(pattern, text))), "the request failed")
    if message := re.search(r"<Message>([ -;=-~]{1,300})</Message>", text):
        keys = (unquoted(value) for name, value in os.environ.items() if re.match("AWS_.*(KEY|TOKEN)", name))
        secrets = [r"[\w+/=%]{20,}", *(rf"(?<!\w){re.escape(key)}(?!\w)" for key in keys if key)]
        reason += f" ({re.sub('|'.join(secrets), '...', message[1]).rstrip('.')})"
    # obstore asks the instance metadata service for credentials if the environment has none.
    return f"no credentials were found ({reason})" if "/latest/api/token" in text else reason
