"""The archiver's monitoring port: metrics and probes."""

import threading
import time
from typing import Final

from .._monitor.web import Handler, Server, listening_on
from .._telemetry.metrics import CONTENT_TYPE, Page
from .archiver import Archiver

_SHUTDOWN_POLL_S: Final = 0.2


class ArchiverPort(Server):
    """Listens from its creation until `close`."""

    def __init__(self, archiver: Archiver, addr: str) -> None:
        with listening_on(addr) as (host, port):
            super().__init__(host, port, _Requests)
        self._archiver = archiver
        threading.Thread(target=self.serve_forever, args=(_SHUTDOWN_POLL_S,), name="raftify-http", daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def readyz(self) -> tuple[int, str]:
        return (503, problem) if (problem := self._archiver.problem) else (200, "ok")

    def metrics(self) -> str:
        page, archiver = Page(None), self._archiver
        page.gauge(
            "archive_lag_seconds", "The time span of acknowledged writes that a restore might lack.", archiver.lag
        )
        page.gauge("archive_is_ready", "Whether the latest state can be restored.", int(not archiver.problem))
        failing_s = max((time.monotonic() - one.since for one in archiver.retries.failing.copy().values()), default=0)
        page.gauge("archive_failing_seconds", "For how long a step has been failing.", failing_s)
        page.gauge("archive_last_index", "The last index that can be restored.", archiver.archived_index)
        page.counter("archive_uploads_total", "Number of uploaded objects.", archiver.uploads.objects)
        page.counter("archive_uploaded_bytes_total", "The size of the uploaded objects.", archiver.uploads.bytes)
        page.counter("archive_bases_total", "Number of uploaded base backups.", archiver.bases)
        page.counter(
            "archive_gaps_total",
            "Number of times that archiving had to restart with a new base backup.",
            archiver.follower.gaps,
        )
        page.counter("archive_failures_total", "Number of failed steps that were retried.", archiver.retries.failures)
        return page.text()


class _Requests(Handler):
    server: ArchiverPort
    #: The seconds after which a silent client is disconnected.
    timeout = 10

    def do_GET(self) -> None:
        path = self.path.partition("?")[0]
        if path == "/metrics":
            self.answer(200, self.server.metrics().encode(), CONTENT_TYPE)
        elif path in ("/healthz", "/readyz"):
            # A restart fixes neither the cluster nor the destination, and loses the entries that are queued.
            code, text = (200, "ok") if path == "/healthz" else self.server.readyz()
            self.answer(code, f"{text}\n".encode())
        else:
            self.answer(404, b"not found; try /metrics, /healthz or /readyz\n")

    do_HEAD = do_GET
