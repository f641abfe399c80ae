"""`inspect.signature` for callables that the application supplies."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any

if sys.version_info >= (3, 14):
    from annotationlib import Format


def signature(function: Callable[..., Any]) -> inspect.Signature:
    """Like `inspect.signature`, but tolerates annotations that name something undefined, such as an import under
    `TYPE_CHECKING`. Python 3.14 would evaluate them and raise `NameError`."""
    if sys.version_info >= (3, 14):
        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)
