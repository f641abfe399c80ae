"""The `build-flags` command, which lets programs in other languages use the package's headers and library."""

import json
import re

import click

from .._util.package_files import LIBRARY, PACKAGE_DIR
from . import _options
from ._exit import CliError


@click.command("build-flags", short_help="Print the flags that build a C or C++ program with this package's library.")
@click.option("--cflags", is_flag=True, help="Print the compiler's flags.")
@click.option("--libs", is_flag=True, help="Print the linker's flags.")
@click.option("--library", is_flag=True, help="Print only the library's path, for languages that load it at run time.")
@_options.sentence_option
def build_flags(cflags: bool, libs: bool, library: bool, output: str) -> None:
    """Print the flags that compile a C or C++ program with raftify.h, and link it to this package's library.

    Without options, it prints both the compiler's and the linker's flags. Spaces in paths are escaped as pkg-config
    does it, so pass the flags like this: `raftify_cli build-flags | xargs cc -o app app.c`
    """
    if library:
        if cflags or libs:
            raise click.UsageError("--library cannot be combined with --cflags or --libs")
        click.echo(json.dumps({"library": str(LIBRARY)}) if output == "json" else LIBRARY)
        return

    flags = []
    if cflags or not libs:
        flags += _compiler_flags()
    if libs or not cflags:
        flags += _linker_flags()
    click.echo(json.dumps({"flags": flags}) if output == "json" else " ".join(map(_escaped, flags)))


def _compiler_flags() -> list[str]:
    # An editable installation has the headers beside the package.
    for directory in (PACKAGE_DIR / "include", PACKAGE_DIR.parent / "include"):
        if (directory / "raftify.h").is_file():
            return [f"-I{directory}"]
    raise CliError(f"raftify.h is missing from {PACKAGE_DIR / 'include'}; reinstall the package")


def _linker_flags() -> list[str]:
    directory = str(LIBRARY.parent)
    if ":" in directory:
        raise CliError(
            f"a program cannot load the library from {directory}, because the loader splits its search path at colons; "
            "install the package under another path"
        )
    if "," in directory:  # -Wl would split it
        return [str(LIBRARY), "-Xlinker", "-rpath", "-Xlinker", directory]
    return [str(LIBRARY), f"-Wl,-rpath,{directory}"]


def _escaped(flag: str) -> str:
    """Escapes only what a shell would interpret, so that `$(…)` works for all other paths."""
    return re.sub(r"""[\s!"#$&'()*;<>?\[\\\]`{|}]""", r"\\\g<0>", flag, flags=re.ASCII)


COMMANDS = (build_flags,)
