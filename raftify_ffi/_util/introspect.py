"""`inspect.signature` for callables that the application supplies."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def signature(function: Callable[..., Any]) -> inspect.Signature:
    """Like `inspect.signature`, but tolerates annotations that name something undefined, such as an import under
    `TYPE_CHECKING`. By default, those raise `NameError`."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)
