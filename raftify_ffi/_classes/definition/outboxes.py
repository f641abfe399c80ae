"""What the definition of a class knows about `Outbox`. The kit implements it."""

import typing
from abc import ABC, abstractmethod
from typing import Any, Self


class OutboxField(ABC):
    """An attribute of the class, and not of its objects, because the kit stores the jobs."""

    _queue: str

    @abstractmethod
    def __init__(self, queue: str | None = None) -> None: ...

    @classmethod
    @abstractmethod
    def declare(cls, where: str, stored_name: str, value_type: Any, class_value: object) -> Self:
        """Returns the outbox of one class. Its queue is `stored_name`, unless `class_value` names another.

        Raises `TypeError` if the type or the value is invalid.
        """


def outbox_class(annotation: Any) -> type[OutboxField] | None:
    origin = typing.get_origin(annotation) or annotation
    return origin if isinstance(origin, type) and OutboxField in origin.__mro__ else None
