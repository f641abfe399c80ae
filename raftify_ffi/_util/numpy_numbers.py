"""Converts numpy's numbers to Python's, without importing numpy."""

from typing import Any, Final

#: By the `dtype.kind` of a numpy scalar.
_NUMPY_TYPES: Final = {"b": bool, "i": int, "u": int, "f": float}


def without_numpy(value: Any) -> Any:
    """Converts a numpy number to Python's. Returns any other value unchanged."""
    if type(value).__module__ == "numpy" and getattr(value, "shape", None) == () and hasattr(value, "dtype"):
        return _NUMPY_TYPES.get(value.dtype.kind, lambda same: same)(value)
    return value


def encode_numpy(value: Any) -> Any:
    """An `enc_hook` for msgspec."""
    if (number := without_numpy(value)) is value:
        advice = "; convert it with .tolist()" if hasattr(value, "tolist") else ""
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported{advice}")
    return number
