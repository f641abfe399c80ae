"""The group `quota`: showing and changing the cluster's state quota."""

from __future__ import annotations

from typing import Any

import click

from .._model.quota import format_size, quota_usage
from .._model.sizes import SIZE_FORMS, to_bytes
from . import _cluster, _options, _render, _status
from ._exit import CliError, ExitCode


class Size(click.types.IntParamType):
    """A number of bytes with an optional unit, or a keyword that stands for 0."""

    name = "size"

    def __init__(self, keyword: str | None = None) -> None:
        self._keyword = keyword

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        text = str(value).strip().lower()
        if text == self._keyword:
            return 0
        if size := to_bytes(text):
            return size
        other = f", or {self._keyword}" if self._keyword else ""
        self.fail(f"{value!r} is not a valid size; use {SIZE_FORMS}{other}", param, ctx)


@click.group()
def quota() -> None:
    """Show or change the limit on the size of the state."""


@quota.command("show")
@_options.any_node
@_options.online
def quota_show(addr: str, timeout: float, output: str | None) -> None:
    """Show the size of the state and its quota."""
    view = _cluster.run(_status.look(_cluster.split_addrs([addr]), timeout))
    newest = view.newest()
    if newest is None:
        raise view.first_failure()
    if not (facts := newest.get("quota")):
        raise CliError(
            f"node {newest['node_id']} does not report the size of its state; upgrade it, or add state_size() to its store",
            ExitCode.USAGE,
        )
    if _render.wants_json(output):
        _render.print_json(facts)
    else:
        _render.line(quota_usage(facts["size"], facts["limit"], facts["enforced"]))


@quota.command("set", short_help="Change the quota without a restart.")
@_options.any_node
@click.argument("size", type=Size("default"))
@_options.changes
def quota_set(addr: str, size: int, timeout: float, output: str) -> None:
    """Set the state quota to SIZE, such as 500MB or 2GiB, and enforce it.

    The value overrides the members' own settings, and survives restarts. `default` returns to those settings. Each
    member needs about three times SIZE of memory.
    """
    addrs = _cluster.split_addrs([addr])
    _cluster.change(addrs, timeout, lambda client: client.set_state_quota(size or None, timeout=timeout))
    sentence = f"the state quota is now {format_size(size)}" if size else "the members' own quotas apply again"
    _render.say(output, sentence, {"limit": size or None})


COMMANDS = (quota,)
