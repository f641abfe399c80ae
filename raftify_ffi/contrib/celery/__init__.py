"""A Celery broker, result backend and beat scheduler that keep their data in a cluster.

```python
app.conf.broker_transport = "raftify_ffi.contrib.celery:Transport"
app.conf.broker_url = app.conf.result_backend = "raftify://ann:7001?node=bob:7001&node=cat:7001"
app.conf.beat_scheduler = "raftify"
```

Importing this package also registers the `raftify://` scheme with kombu, which has no entry points for transports.
"""

from celery import signals
from kombu.transport import TRANSPORT_ALIASES

from ._backend import Backend
from ._beat import Scheduler
from ._early_acks import on_task_received
from ._transport import Transport

__all__ = ["Backend", "Scheduler", "Transport"]

TRANSPORT_ALIASES["raftify"] = f"{__name__}:Transport"
signals.task_received.connect(on_task_received)
