"""Keeps tests away from the cluster of the site's caches. They use a temporary node instead."""

import atexit
import functools
import hashlib
import os
import sys
import threading
from contextlib import suppress
from typing import Final
from urllib.parse import urlencode

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from ... import InvalidConfig
from ..._model.url import parse_url
from ._temporary_node import TemporaryNode, free_address, secret_file_of

#: Both runners import the project before they set up Django's test environment, and it may use a cache meanwhile.
_IS_TEST_COMMAND: Final = "pytest_django.plugin" in sys.modules or (
    sys.argv[1:2] == ["test"] and sys.argv[0].endswith(("manage.py", "django-admin", f"django{os.sep}__main__.py"))
)
_starting: Final = threading.Lock()


def is_test_environment() -> bool:
    """Returns whether Django's `setup_test_environment` is in effect."""
    return hasattr(getattr(sys.modules.get("django.test.utils"), "_TestState", None), "saved_data")


def test_worker() -> int | None:
    """Returns None outside tests. In them, it returns the number of this `--parallel` process, or 0."""
    if _IS_TEST_COMMAND or is_test_environment():
        return int(getattr(sys.modules.get("django.test.runner"), "_worker_id", 0))
    return None


def location_in_tests(location: str, worker: int) -> str:
    """Returns the URL that replaces a `LOCATION`. A test may name a cluster of its own, which the site does not use."""
    try:
        url = parse_url(location)
    except InvalidConfig:
        return location  # connecting reports it
    if _site_addresses().isdisjoint(url.addrs):
        return location
    # Aliases share their keys exactly if they do so on the real clusters.
    prefix = hashlib.sha256(repr((sorted(url.addrs), url.prefix, worker)).encode()).hexdigest()[:16]
    with _starting:
        addr, options = _temporary_node()
    if url.timeout:
        options = {**options, "timeout": str(url.timeout)}
    return f"raftify://{addr}/{prefix}?{urlencode(options, safe='/')}"


def _site_addresses() -> set[str]:
    """Returns the nodes of all caches in the settings, including those that `override_settings` has hidden."""
    layers = [settings] if settings.configured else []
    while layers and hasattr(layers[-1], "default_settings"):
        layers.append(layers[-1].default_settings)
    # The last layer is the settings module, unless `settings.configure` has put the site's settings above the defaults.
    site = next(
        (layer for layer in reversed(layers) if getattr(layer, "__name__", "") != "django.conf.global_settings"), None
    )
    addrs: set[str] = set()
    for params in getattr(site, "CACHES", {}).values():
        with suppress(InvalidConfig):
            addrs.update(parse_url(str(params.get("LOCATION"))).addrs)
    return addrs


@functools.cache
def _temporary_node() -> tuple[str, dict[str, str]]:
    """Starts the node, and returns its address and the options that its URL needs."""
    addr = free_address()
    try:
        atexit.register(TemporaryNode(addr).stop)
    except ChildProcessError as error:
        advice = "to use a cluster of your own instead, set the cache's TEST['LOCATION']"
        raise ImproperlyConfigured(
            f"the temporary node for the tests' caches did not start: {error}; {advice}"
        ) from None
    return addr, {"secret_file": secret_file_of(addr)}
