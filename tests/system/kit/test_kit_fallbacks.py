"""The listings that fall back on the queries of release 0.1.0 while a member lacks the newer ones."""

import pytest

from raftify_ffi import Refused, kit
from raftify_ffi.kit._common.part import PartProxy
from raftify_ffi.kit._common.upgrade import OLDER_RELEASE


def refuse(monkeypatch, code, *names):
    async def call(self, method, /, *args):
        if method.name in names:
            raise Refused(method.name, code=code)
        return await original(self, method, *args)

    original = PartProxy.call
    monkeypatch.setattr(PartProxy, "call", call)


async def test_timers_and_dead_letters_are_listed_without_the_paged_queries(kit_url, monkeypatch):
    async with kit.connect(kit_url) as shared:
        queue = shared.queue("mail")
        number = await queue.put("letter")
        await (await queue.take()).dead_letter("no address")
        await shared.timers.every("cleanup", "1h", queue="mail")
        refuse(monkeypatch, OLDER_RELEASE, "job_page", "estimated_firings")
        assert await queue.dead_letters() == [(number, "letter", 1, "no address")]
        assert [(timer.name, timer.estimated_next) for timer in await shared.timers.page()] == [("cleanup", None)]
        refuse(monkeypatch, OLDER_RELEASE, "timer_page")
        assert await shared.timers.all() == {"cleanup": "every 1:00:00, into mail"}
        refuse(monkeypatch, "raftify.too_large", "timer_page")
        with pytest.raises(Refused, match="timer_page"):
            await shared.timers.all()
        await shared.timers.cancel("cleanup")
