"""Makes each request a read scope, from `request_started` until its response is closed.

The scope belongs to the thread or greenlet, as Django's connections do. Under ASGI, Django sends these signals on the thread
that runs the request's queries, but in a task of their own, so a context variable would not reach the view.
"""

import math
import threading
import time
from typing import Final

from django.core import signals


class _Request(threading.local):
    #: When the thread's request began, or infinity if it has none.
    began = math.inf


REQUEST: Final = _Request()


def _begin(**_: object) -> None:
    REQUEST.began = time.monotonic()


def _end(**_: object) -> None:
    REQUEST.began = math.inf


def install_request_scope() -> None:
    signals.request_started.connect(_begin)
    signals.request_finished.connect(_end)
