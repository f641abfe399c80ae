"""The outcome of a slow renewal, which is sent both inside and outside its session."""

import asyncio

import pytest

from raftify_ffi import OverloadTimeout, RaftTimeout
from raftify_ffi.kit._common import heartbeats
from support.polling import TIMEOUT


@pytest.mark.parametrize("committed", [True, False, None])
async def test_the_copy_decides_if_the_original_is_rejected(
    monkeypatch: pytest.MonkeyPatch, committed: bool | None
) -> None:
    monkeypatch.setattr(heartbeats, "_COPY_DELAY_FRACTION", 0)
    copy_sent, original_failed = asyncio.Event(), asyncio.Event()

    async def send(in_session: bool = True) -> str:
        if in_session:
            await copy_sent.wait()
            original_failed.set()
            raise OverloadTimeout("the original")

        copy_sent.set()
        await original_failed.wait()
        if not committed:
            raise RaftTimeout("the copy", committed=committed)
        return "renewed"

    if committed:
        assert await heartbeats.send_heartbeat(send, TIMEOUT) == "renewed"
    else:
        with pytest.raises(RaftTimeout, match="the original") as raised:
            await heartbeats.send_heartbeat(send, TIMEOUT)
        assert raised.value.committed is committed
