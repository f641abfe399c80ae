"""The commands `secret new` and `secret token`."""

import click

from ._certificates import CLIENT_ROLES
from ._options import sentence_option
from ._render import print_json
lazy from .._ffi.secrets import new_secret, new_tokens


@click.group()
def secret() -> None:
    """Create the secret of a cluster, and tokens for its clients."""


@secret.command("new", short_help="Print a new secret.")
@sentence_option
def secret_new(output: str) -> None:
    """Print a new secret. Give the same one to every node of a cluster:

        export RAFTIFY_SECRET=$(raftify_cli secret new)

    Or save it in a file, and set RAFTIFY_SECRET_FILE to its path. The secret grants all rights, so give
    applications a token instead.
    """
    _show(output, "secret", new_secret())


@secret.command("token", short_help="Print a token for one role.")
@click.argument("role", metavar="ROLE", type=click.Choice(CLIENT_ROLES, case_sensitive=False))
@sentence_option
def secret_token(role: str, output: str) -> None:
    """Print a token for ROLE, which is admin, client or read-only. Give it to an application in RAFTIFY_ACCESS_TOKEN,
    or in a file whose path is in RAFTIFY_ACCESS_TOKEN_FILE.

    The token is derived from the secret in RAFTIFY_SECRET or RAFTIFY_SECRET_FILE, without contacting a node, and is
    valid for as long as the nodes have that secret. During a rotation, the output has a token for each secret,
    separated by commas. Use it as one value.
    """
    _show(output, "token", new_tokens(role))


def _show(output: str, kind: str, credential: str) -> None:
    if output == "json":
        print_json({kind: credential})
    else:
        click.echo(credential)


COMMANDS = (secret,)
