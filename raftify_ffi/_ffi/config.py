"""`NativeConfig`: the settings of a node or client, as the engine takes them."""

from collections.abc import Mapping

from .._errors import InvalidConfig
from .._util.hidden import Hidden
from .library import call, ffi, lib


def as_text(value: object) -> str:
    if isinstance(value, Hidden):
        return value.reveal()
    if isinstance(value, bool):
        return "true" if value else "false"
    return repr(value) if isinstance(value, float) else str(value)


class NativeConfig:
    """The engine's configuration object, built from named settings. It is freed with this object."""

    __slots__ = ("raw",)

    def __init__(self, settings: Mapping[str, object]) -> None:
        """Raises `InvalidConfig` if a setting, or the combination of settings, is invalid."""
        self.raw = ffi.gc(lib.raftify_config_new(), lib.raftify_config_free)
        try:
            for name, value in settings.items():
                key = name.encode()
                # Unlike bytes, a buffer does not show a secret in a traceback that lists variables.
                text = ffi.from_buffer(as_text(value).encode())
                call(lib.raftify_config_set, self.raw, key, len(key), text, len(text))
            call(lib.raftify_config_validate, self.raw)
        except InvalidConfig as error:
            # The engine only sees the value as text, so attach the original value here.
            if error.field is not None:
                value = settings.get(error.field)
                error.value = None if isinstance(value, Hidden) else value
            raise
