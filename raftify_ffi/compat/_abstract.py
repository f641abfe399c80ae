"""The abstract base classes of raftify-py."""

import abc


class AbstractLogEntry(abc.ABC):
    """A command that encodes itself as bytes, and can be decoded from them."""

    @abc.abstractmethod
    def encode(self) -> bytes:
        """Returns the command as bytes, for `propose`."""

    @classmethod
    @abc.abstractmethod
    def decode(cls, packed: bytes) -> AbstractLogEntry:
        """Decodes a command from the bytes that `encode` returned."""


class AbstractStateMachine(abc.ABC):
    """The interface of a store. Unlike in raftify-py, this base class and `encode` and `decode` are optional."""

    @abc.abstractmethod
    async def apply(self, message: bytes) -> bytes:
        """Applies a command to the state and returns its result, which `propose` returns to the
        caller."""

    @abc.abstractmethod
    async def snapshot(self) -> bytes:
        """Returns the whole state as bytes."""

    @abc.abstractmethod
    async def restore(self, snapshot: bytes) -> None:
        """Replaces the state with that of a snapshot."""

    def encode(self) -> bytes:
        """Returns the store as bytes. This library never calls it. Raises `NotImplementedError`
        unless a subclass defines it."""
        raise NotImplementedError

    @classmethod
    def decode(cls, packed: bytes) -> AbstractStateMachine:
        """Decodes a store from the bytes that `encode` returned. This library never calls it. Raises
        `NotImplementedError` unless a subclass defines it."""
        raise NotImplementedError
