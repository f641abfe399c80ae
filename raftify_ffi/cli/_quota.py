"""The group `quota`: showing and changing the quotas of the cluster and of its prefixes."""

import asyncio
from typing import Any

import click

from .._model.quota import format_size, quota_usage
from .._model.sizes import SIZE_FORMS, to_bytes
from . import _cluster, _options, _paging, _render, _service
from ._exit import InvalidUsage
from ._leader import find_leader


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
    """Show or change the limits on the size of the state and of its prefixes."""


@quota.command("show")
@_options.any_node
@_options.online
def quota_show(addr: str, timeout: float, output: str | None) -> None:
    """Show the size of the state and its quota."""
    view = asyncio.run(find_leader(_cluster.split_addrs([addr]), timeout))
    newest = view.member_status()
    if (facts := newest.quota) is None:
        raise InvalidUsage(
            f"node {newest.node_id} does not report the size of its state; add state_size() to its store"
        )
    _render.say(output, quota_usage(facts.size, facts.limit, facts.enforced), newest.raw["quota"])


@quota.command("list", short_help="List the prefixes with their sizes and quotas.")
@_options.any_node
@_options.output_option
def quota_list(addr: str, output: str | None) -> None:
    """List the prefixes with their sizes and quotas, largest first. A prefix is the path of a cluster URL."""
    found = sorted(_service.ask(addr, lambda shared: shared.list_prefixes()), key=lambda one: -one.size)
    rows: list[dict[str, Any]] = [vars(one) for one in found]
    if not _render.wants_json(output):
        rows = [
            {
                "prefix": one.prefix,
                "size": format_size(one.size),
                "quota": one.quota and format_size(one.quota),
                "used": one.quota and f"{100 * one.size // one.quota}%",
            }
            for one in found
        ]
    _paging.print_rows(rows, ("prefix", "size", "quota", "used"), output)


@quota.command("set", short_help="Change the quota without a restart.")
@_options.any_node
@click.argument("size", type=Size("default"))
@click.option("--prefix", metavar="NAME", help="Set the quota of this prefix instead of the cluster's.")
@_options.changes
def quota_set(addr: str, size: int, prefix: str | None, timeout: float, output: str) -> None:
    """Set the state quota to SIZE, such as 500MB or 2GiB, and enforce it.

    The value overrides the members' own settings, and survives restarts. `default` returns to those settings. Each
    member needs about three times SIZE of memory.

    With --prefix, SIZE limits the kit's data under that prefix, and `default` removes the limit.
    """
    if prefix is not None:
        _service.ask(addr, lambda shared: shared.within(timeout).set_prefix_quota(prefix, size or None))
        outcome = f"now has a quota of {format_size(size)}" if size else "no longer has a quota"
        _render.say(output, f"the prefix {prefix} {outcome}", {"prefix": prefix, "limit": size or None})
        return
    _cluster.change(addr, timeout, lambda client: client.set_state_quota(size or None, timeout=timeout))
    sentence = f"the state quota is now {format_size(size)}" if size else "the members' own quotas apply again"
    _render.say(output, sentence, {"limit": size or None})


COMMANDS = (quota,)
