"""Relays for `raft_cluster` that can make a node silent, also for its clients."""

import asyncio
from typing import Any

from raftify_ffi.testing._links import Links, _Link

# HTTP/2, from sections 3.4, 4.1 and 6.7 of RFC 9113.
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_HEADER_BYTES = 9
_PING_HEADER = b"\0\0\x08\x06\x00\0\0\0\0"
_PING_ACK_HEADER = b"\0\0\x08\x06\x01\0\0\0\0"


class SilencingLinks(Links):
    """Holds back everything from and to the nodes in `silent`, and keeps their connections open."""

    silent: frozenset[int] = frozenset()

    async def _hold(self, link: _Link) -> None:
        if link.to in self.silent or link.speaker in self.silent:
            await asyncio.Event().wait()  # until the connection is dropped

    async def _connection(self, link: _Link, *streams: Any) -> None:
        await self._hold(link)
        await super()._connection(link, *streams)

    async def _whole(self, link: _Link) -> None:
        await super()._whole(link)
        await self._hold(link)


class PingAnsweringLinks(SilencingLinks):
    """Also answers the clients' keepalive pings, as a proxy in front of the node would. It does not support TLS.

    The keepalive would otherwise end any wait for a silent node after ten seconds, and hide a call that never fails over.
    """

    async def _connection(self, link: _Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await super()._connection(link, _RequestReader(reader, writer, link, self), writer)

    async def _pass_on(self, link: _Link, reader: Any, writer: asyncio.StreamWriter, is_speaker: bool) -> None:
        # The node's side is forwarded in whole frames, so that the answer to a ping never lands inside one.
        await super()._pass_on(link, reader if is_speaker else _FrameReader(reader), writer, is_speaker)


class _FrameReader:
    """A stream whose `read` returns one whole frame, or the preface of the connection."""

    def __init__(self, reader: asyncio.StreamReader) -> None:
        self._reader = reader

    async def read(self, _limit: int) -> bytes:
        try:
            header = await self._reader.readexactly(_HEADER_BYTES)
            is_preface = _PREFACE.startswith(header)
            length = len(_PREFACE) - _HEADER_BYTES if is_preface else int.from_bytes(header[:3], "big")
            return header + await self._reader.readexactly(length)
        except asyncio.IncompleteReadError:
            return b""


class _RequestReader(_FrameReader):
    """Answers a client's pings, and discards its other frames while the node is silent."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, link: _Link, links: SilencingLinks
    ) -> None:
        super().__init__(reader)
        self._writer = writer
        self._link = link
        self._links = links

    async def read(self, limit: int) -> bytes:
        while frame := await super().read(limit):
            if self._link.speaker is not None:  # another node, not a client
                break
            if frame.startswith(_PING_HEADER):
                self._writer.write(_PING_ACK_HEADER + frame[_HEADER_BYTES:])
            elif self._link.to not in self._links.silent:
                break
        return frame
