"""The bytes that a command of `Queues` adds to the state. Each deadline and each alarm has a copy of the queue's name."""

from typing import Final

from ..._capacity.ledger import text_size
from .messages import New, Put, Taker

#: What a job, a deadline and a worker with its alarm take, apart from their payload and names.
_JOB_BYTES: Final = 85
_DEADLINE_BYTES: Final = 50
_WORKER_BYTES: Final = 1000
#: What the alarm that deletes a queue takes, apart from its two copies of the name.
_ALARM_BYTES: Final = 200
#: A worker's names are in its row, in the key of its job, and twice in its alarm.
NAMES_PER_WORKER: Final = 3


def put_growth(queue: str, data: bytes, *_: object) -> int:
    return _JOB_BYTES + len(data) + _deadline_size(queue)


def put_all_growth(queue: str, jobs: list[New]) -> int:
    deadline = _deadline_size(queue)
    return sum(_JOB_BYTES + len(data) + (deadline if delay else 0) for data, _, delay, _ in jobs)


def put_jobs_growth(queue: str, jobs: list[Put]) -> int:
    return put_all_growth(queue, [put.job for put in jobs]) + _deadline_size(queue) * sum(bool(put.ttl) for put in jobs)


def take_growth(queue: str, worker: str, *_: object) -> int:
    return _worker_size(queue, worker)


def take_all_growth(queue: str, takers: list[Taker]) -> int:
    return sum(_worker_size(queue, taker.worker) for taker in takers)


def take_from_queues_growth(queues: list[str], taker: Taker, count: int, *_: object) -> int:
    sizes = [_worker_size(queue, taker.worker) for queue in queues]
    return max(sum(sizes), count * max(sizes))


def expiry_growth(queue: str, ttl: float | None) -> int:
    return 0 if ttl is None else _ALARM_BYTES + 2 * text_size(queue)


def _deadline_size(queue: str) -> int:
    return _DEADLINE_BYTES + len(queue.encode())


def worker_names_size(queue: str, worker: str) -> int:
    return NAMES_PER_WORKER * text_size(queue, worker)


def _worker_size(queue: str, worker: str) -> int:
    return _WORKER_BYTES + worker_names_size(queue, worker)
