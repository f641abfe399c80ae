"""Secrets and tokens for tests, from the commands that users run."""

import os
from pathlib import Path

from support.running.cli_runner import raftify_cli


def new_secret() -> str:
    return _output("new")


def token_of(secret: str, role: str = "client") -> str:
    return _output("token", role, RAFTIFY_SECRET=secret)


def save(path: Path, *credentials: str) -> Path:
    """Replaces a file in one step, as Kubernetes does."""
    new = path.with_suffix(".new")
    new.write_text("".join(f"{credential}\n" for credential in credentials))
    new.replace(path)
    return path


def _output(*words: str, **variables: str) -> str:
    others = {name: value for name, value in os.environ.items() if not name.startswith("RAFTIFY_SECRET")}
    done = raftify_cli(Path.cwd(), "secret", *words, environment=others | variables)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    return done.stdout.removesuffix("\n")
