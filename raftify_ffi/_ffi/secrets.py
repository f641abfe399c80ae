"""Creates secrets and tokens."""

from .config import NativeConfig
from .library import call_for_text, lib


def new_secret() -> str:
    return call_for_text(lib.raftify_secret_new)


def new_tokens(role: str) -> str:
    """Returns a token for each secret in the environment, separated by commas."""
    config, name = NativeConfig({}), role.encode()
    return call_for_text(lib.raftify_token_new, config.raw, name, len(name))
