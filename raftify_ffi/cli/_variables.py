"""The environment variables of options, and the check for variables that nothing reads."""

import difflib
import os
import re
from collections.abc import Collection
from typing import Final

import click

from .._ffi.logs import raft_log
from .._model.credentials import SECRET_VARIABLES, VARIABLES, Credentials, is_any_set
from .._model.paths import unquoted
from .._util.key_text import has_credential, without_credentials
from ._exit import InvalidUsage
lazy from .._model.config import table_of

SERVE_PREFIX: Final = "RAFTIFY_SERVE_"
_PREFIX: Final = "RAFTIFY_"
#: The variables that belong to no option.
_OTHER_VARIABLES: Final = (
    "RAFTIFY_ENDPOINTS",
    "RAFTIFY_FFI_LIBRARY",
    "RAFTIFY_SQL_HISTORY",
    "RAFTIFY_TOKEN",
    *VARIABLES,
)
#: Matches the `NAME=value` that Kubernetes sets for each service in the namespace, such as `raftify-serve`.
_SERVICE_LINK: Final = (
    r"\w+_(SERVICE_(HOST|PORT(_\w+)?)=|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?=|PORT=(tcp|udp|sctp)://)"
)
#: Matches a name, without its prefix, that looks like a TLS setting.
_TLS_NAME: Final = (
    r"(^|_)(M?TLS|SSL|X509|(CA)?CERT|(CA|PEM|CRT)S?(FILE)?(_|$))|REQUIRE_?ROLE"
    r"|^((PRIVATE|NODE|SERVER|CLIENT)_?)?KEY(_?FILE|_PATH)?$"
)


class VariableOption(click.Option):
    """An option whose variable may have quotes or a final CR, as in a file of variables."""

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        value = super().resolve_envvar_value(ctx)
        if value is None or (isinstance(self.type, click.Path) and os.path.exists(value)):
            return value  # `expand_path` decides whether it holds data
        return unquoted(value) or None


def check_variables(context: click.Context, credentials: Credentials) -> None:
    """Logs a warning for each `RAFTIFY_` variable that nothing reads. Values are never shown, because they may be secret.

    Raises `CliError` if ignoring one could leave the node more open than its operator intended.
    """
    options = [*context.command.params, *context.find_root().command.params]
    known = {*_OTHER_VARIABLES, *(str(option.envvar) for option in options if option.envvar)}
    has_tls = credentials.tls is not None
    is_secured = credentials.is_given() or is_any_set(SECRET_VARIABLES)
    rejected = []
    for given, value in sorted(os.environ.items()):
        name = re.sub(r"\W", "_", given.strip("\ufeff \t").upper())
        if given in known or not name.startswith(_PREFIX) or re.match(_SERVICE_LINK, f"{given}={value}"):
            continue
        shown = without_credentials(ascii(given)[1:-1])
        holds_secret = has_credential(value) and "raftify-secret-" in value
        if holds_secret and (not is_secured or name.startswith(SERVE_PREFIX)):
            raise InvalidUsage(
                f"{shown}: the node did not start, because it would ignore this secret; rename the "
                f"variable to {' or '.join(SECRET_VARIABLES)}, or unset it"
            )

        # Applications may use the prefix too, for example for the directory of the certificates.
        may_weaken_tls = not has_tls or name.startswith(SERVE_PREFIX) or "ROLE" in name
        if may_weaken_tls and unquoted(value) and re.search(_TLS_NAME, _stem(name)):
            rejected.append(shown)
        else:
            message = "ignoring the unknown environment variable %s; %s"
            raft_log.warning(message, shown, _advice(name, known))
    if rejected:
        names = ", ".join(sorted(name for name in known if name.startswith(f"{_PREFIX}TLS_")))
        raise InvalidUsage(
            f"{', '.join(rejected)}: the node did not start, because it would ignore what looks like a TLS setting; "
            f"unset it, and use {names}, or the table [tls] of --config"
        )


def _stem(name: str) -> str:
    return name.removeprefix(SERVE_PREFIX).removeprefix(_PREFIX)


def _advice(name: str, known: Collection[str]) -> str:
    stem, by_stem = _stem(name), {_stem(one): one for one in (*sorted(known), *VARIABLES)}
    if stem not in by_stem and (table := table_of(stem.lower())) is not None:
        return f"set {stem.lower()} in {f'the table {table} of ' if table else ''}the file of --config"
    if alike := difflib.get_close_matches(stem, by_stem, 1, cutoff=0.7):
        return f"did you mean {by_stem[alike[0]]}?"
    return "see raftify_cli serve --help for the variables"
