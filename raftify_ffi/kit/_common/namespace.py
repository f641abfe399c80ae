"""The namespace that the prefix of a cluster URL gives to the kit's names."""


class Namespace:
    """Maps between an application's names and the cluster's. With the prefix `shop`, `mail` is stored as `shop:mail`."""

    __slots__ = ("start",)

    def __init__(self, prefix: str) -> None:
        #: The start of every stored name in this namespace.
        self.start = f"{prefix}:" if prefix else ""

    def stored[T](self, name: T) -> T:
        """Returns the name under which the cluster stores `name`. A value that is not a string is returned unchanged,
        for the handle to reject."""
        return self.start + name if self.start and isinstance(name, str) else name  # type: ignore[return-value]

    def has(self, stored: str) -> bool:
        return stored.startswith(self.start)

    def local(self, stored: str) -> str:
        """The inverse of `stored`."""
        return stored.removeprefix(self.start)
