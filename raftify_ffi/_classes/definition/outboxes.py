"""What the definition of a class knows about `Outbox`. The kit implements it."""

import typing
from abc import ABC, abstractmethod
from typing import Any, Self


class OutboxField(ABC):
    """An attribute of the class, and not of its objects, because the kit stores the jobs."""

    _queue: str

    @abstractmethod
    def __init__(self, queue: str) -> None: ...

    @classmethod
    @abstractmethod
    def declare(cls, where: str, value_type: Any, class_value: object) -> Self:
        """Returns the outbox of one class. `class_value` names its queue, unless the class assigns something else.

        Raises `TypeError` if either is invalid.
        """


def outbox_class(annotation: Any) -> type[OutboxField] | None:
    origin = typing.get_origin(annotation) or annotation
    return origin if isinstance(origin, type) and OutboxField in origin.__mro__ else None
