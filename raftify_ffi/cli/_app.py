"""The root of `raftify_cli`: its global options, its list of commands, and how failures become exit codes.

Each command is declared next to its implementation, in a module that lists it in `COMMANDS`. That module is imported
only when the command is needed.
"""

import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib import import_module
from typing import Any

import click

from .._errors import ApplyError, Refused
from .._util.escape import escape, escape_traceback
from .._util.key_text import without_key_text
from . import _arguments, _cluster, _endpoints, _render
from ._exit import CliError, ExitCode, code_of, one_line, outcome_hint
from ._variables import VariableOption

PROGRAM = "raftify_cli"
#: The modules that declare commands, with the names of those, under their headings in the help.
_COMMAND_MODULES: dict[str, dict[str, tuple[str, ...]]] = {
    "Run a cluster": {"_serve": ("serve",), "_demo": ("demo",), "_secrets": ("secret",), "_certificates": ("tls",)},
    "Read and write data": {
        "_dicts": ("get", "set", "delete", "dict"),
        "_counters": ("counter",),
        "_sets": ("sets",),
        "_sql": ("sql",),
    },
    "Queues, locks and coordination": {
        "_queues": ("queue", "timer"),
        "_locks": ("lock", "elect", "locks", "lease"),
        "_limiters": ("limiter",),
        "_channels": ("channel",),
    },
    "Call your own state machine": {
        "_calls": ("call", "query", "watch"),
        "_tables": ("table",),
        "_propose": ("propose",),
    },
    "Monitor and inspect": {"_health": ("status", "health"), "_debug": ("debug", "describe")},
    "Manage the cluster": {"_members": ("member",), "_leader": ("leader",), "_quota": ("quota",)},
    "Back up and recover": {
        "_backups": ("snapshot", "check", "recover"),
        "_archive": ("archive",),
        "_verify": ("verify", "repair", "acknowledge"),
        "_erase": ("erase",),
    },
    "Upgrade and migrate": {"_versions": ("version",), "_rehearse": ("rehearse",), "_import": ("import",)},
    "Use other languages": {"_build_flags": ("build-flags",)},
}
#: Options that people try. Credentials are never arguments, because other users can list those.
_VARIABLE_BY_OPTION = {
    "--secret": "RAFTIFY_SECRET",
    "--secret-file": "RAFTIFY_SECRET_FILE",
    "--token": "RAFTIFY_ACCESS_TOKEN",
    "--token-file": "RAFTIFY_ACCESS_TOKEN_FILE",
    "--insecure": "RAFTIFY_INSECURE=1",
}


class _Commands(Mapping[str, click.Command]):
    """The commands by name. Looking one up imports its module."""

    def __init__(self) -> None:
        self._modules = {
            name: module for modules in _COMMAND_MODULES.values() for module, names in modules.items() for name in names
        }

    def __getitem__(self, name: str) -> click.Command:
        commands: Sequence[click.Command] = import_module(f"{__package__}.{self._modules[name]}").COMMANDS
        return next(command for command in commands if command.name == name)

    def __iter__(self) -> Iterator[str]:
        return iter(self._modules)

    def __len__(self) -> int:
        return len(self._modules)


class ReaderHasEnough(Exception):
    """Raised when the reader of the output has closed it, as in `| head`."""


class Tree(click.Group):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # Shell completion parses incomplete lines, and must not fail on them.
        return super().parse_args(ctx, args if ctx.resilient_parsing else _arguments.checked(ctx, args))

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.commands))
        for heading, modules in _COMMAND_MODULES.items():
            commands = [self.commands[name] for names in modules.values() for name in names]
            with formatter.section(heading):
                formatter.write_dl([(f"{one.name:{width}}", one.get_short_help_str(limit=120)) for one in commands])

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except BrokenPipeError:
            # click itself would report this as a failure.
            raise ReaderHasEnough from None


def _show_version(context: click.Context, _parameter: click.Parameter, asked: bool) -> None:
    if asked:
        context.invoke(app.commands["version"])
        context.exit()


def _tls_option(name: str, **settings: Any) -> Callable[[Any], Any]:
    """Declares the option and the environment variable for a field of `TlsConfig`."""
    option, variable = f"--tls-{name.replace('_', '-')}", f"RAFTIFY_TLS_{name.upper()}"
    return click.option(option, name, cls=VariableOption, envvar=variable, **settings)


#: Each line of the table keeps its place by the \\b, which click would otherwise give up.
_EXIT_CODES_HELP = "\n".join(["Exit codes:", "", "\b", *(f"  {code:3d}  {code.text}" for code in ExitCode)])


@click.group(
    cls=Tree,
    commands=_Commands(),
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=_EXIT_CODES_HELP,
)
@_endpoints.option
@click.option("--debug", is_flag=True, help="Also show the Python traceback on failure.")
@_tls_option("cert", metavar="FILE", help="Client certificate to present to the nodes (PEM).")
@_tls_option("key", metavar="FILE", help="Private key of that certificate (PEM).")
@_tls_option("ca", metavar="FILE", help="CA that signed the nodes' certificates (PEM).")
@_tls_option(
    "server_name",
    metavar="NAME",
    help="Name in the nodes' certificates, if it differs from the host in their addresses.",
)
@_tls_option("require_role", is_flag=True, help="Reject certificates that have no role.")
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version and exit.",
)
@click.pass_context
def app(context: click.Context, /, debug: bool, **tls: Any) -> None:
    """Inspect and manage raftify_ffi clusters.

    ADDR is host:port, several of them separated by commas, or a raftify:// URL. It is optional, and defaults to
    --endpoints, then RAFTIFY_ENDPOINTS, then 127.0.0.1:7001. A first argument such as user:42 is always taken as the
    address, so put ADDR before a name of that form.

    If the nodes have a secret, set RAFTIFY_ACCESS_TOKEN or RAFTIFY_SECRET, or the path of a file in
    RAFTIFY_ACCESS_TOKEN_FILE or RAFTIFY_SECRET_FILE. With RAFTIFY_INSECURE=1, this tool also connects to nodes that
    have no secret yet.

    If the nodes have certificates, this tool needs one too. Pass its files with the --tls options before the command,
    or set RAFTIFY_TLS_CERT, RAFTIFY_TLS_KEY, RAFTIFY_TLS_CA and RAFTIFY_TLS_SERVER_NAME.
    """
    context.ensure_object(dict).update(debug=debug, tls=tls)


def execute(args: Sequence[str]) -> int:
    """Runs the command line. Every end of it is an exit code, and every failure is one line on
    stderr."""
    state: dict[str, Any] = {}
    if sys.stdout is None:  # the caller has closed stdout, and wants only the exit code
        sys.stdout = open(os.devnull, "w")  # noqa: SIM115
    try:
        code = app.main(args=list(args), prog_name=PROGRAM, standalone_mode=False, obj=state)
        sys.stdout.flush()
        return code if isinstance(code, int) else ExitCode.OK
    except _arguments.ShowHelp as error:
        click.echo(error.context.get_help(), err=True)
        return ExitCode.USAGE if error.reason is None else _fail(error.reason, ExitCode.USAGE)
    except click.UsageError as error:
        if isinstance(error, click.NoSuchOption) and (variable := _VARIABLE_BY_OPTION.get(error.option_name)):
            return _fail(f"No such option: {error.option_name}; set the variable {variable} instead", ExitCode.USAGE)
        where = error.ctx.command_path if error.ctx else PROGRAM
        return _fail(f"{error.format_message().rstrip('.')}{_usage_hint(error)} (see: {where} --help)", ExitCode.USAGE)
    except click.ClickException as error:
        return _fail(error.format_message(), ExitCode.FAILURE)
    except click.Abort, KeyboardInterrupt:
        return _fail("interrupted", ExitCode.INTERRUPTED)
    except ReaderHasEnough, BrokenPipeError:
        _render.discard_output()
        return ExitCode.OK
    except Exception as error:
        if state.get("debug"):
            click.echo(without_key_text(escape_traceback(error)), err=True)
        if isinstance(error, CliError):
            return _fail(error.message + _endpoints.hint(state, error), error.code)
        text = one_line(error)
        if not hasattr(error, "committed"):  # an error of another origin: its class says more than the text alone
            text = f"{type(error).__name__}: {text}"
        elif isinstance(error, ApplyError) and error.committed and not isinstance(error, Refused):
            text = f"the command was committed, but apply raised: {text}"
        return _fail(text + outcome_hint(error), code_of(error))


def _usage_hint(error: click.UsageError) -> str:
    """Returns how to write the command line, where its mistake is a common one."""
    context = error.ctx
    if context is None:
        return ""
    text = error.format_message()
    command = context.command_path.removeprefix(f"{PROGRAM} ")
    if isinstance(error, click.NoSuchOption) and error.option_name in _cluster.TLS_OPTIONS:
        return f"; put it before the command: {PROGRAM} {error.option_name} FILE {command} …"
    if isinstance(error, click.NoSuchOption) and error.option_name == "--tls-require-role":
        return f"; put it before the command: {PROGRAM} {error.option_name} {command} …"
    if isinstance(error, click.MissingParameter):
        return _endpoints.hint(context.find_root().obj, error)
    if isinstance(context.command, click.Group):
        known = context.command.commands
        return (
            f"; available commands: {', '.join(known)}" if text.startswith("No such command") and context.parent else ""
        )
    return ""


def _fail(message: str, code: ExitCode) -> int:
    # The library names its settings.
    message = message.replace("tls_cert, tls_key and tls_ca", "--tls-cert, --tls-key and --tls-ca")
    _render.to_stderr(f"{PROGRAM}: {escape(without_key_text(message))}")
    return code
