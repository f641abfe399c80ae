"""The queues' state machine against a simple model, through restarts and the change to library format 2."""

import random
from dataclasses import dataclass

import pytest

from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._formats import INTERNAL_PREFIX
from raftify_ffi._model.store import placed
from raftify_ffi._tables import byte_table
from raftify_ffi.kit import Queues
from raftify_ffi.kit._common.name_index import NameIndex
from raftify_ffi.kit._common.rows import Rows
from raftify_ffi.kit._queues import job_store, pages
from raftify_ffi.kit._queues.messages import STATES, Held, New, Put, Taker
from raftify_ffi.kit._queues.pages import Pages
from support.compat.queue_history import digest_of
from support.kit.clock import later
from support.replicated.replica import Replica

SEEDS = 6
QUEUES = ["a", "b", "c"]


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(pages, "_MAX_PAGE_ENTRIES", 4)
    monkeypatch.setattr(pages, "_MAX_PAGE_BYTES", 300)
    monkeypatch.setattr(byte_table, "_MAX_PAGE_BYTES", 32)


@pytest.mark.parametrize("seed", [1])
def test_pages_and_names_are_sorted_sets(seed: int):
    draw, stored, names, model = random.Random(seed), Pages(), NameIndex(), {}
    for step in range(3000):
        name = "".join(draw.choices("abcd", k=3))
        key, start = name.encode(), name[: draw.randrange(4)]
        stored.discard(key)
        if draw.random() < (0.8, 0.1)[step // 500 % 2]:
            model[name] = key + draw.randbytes(draw.choice([0, 5, 400]))
            stored.add(model[name])
            names.include(name)
        else:
            model.pop(name, None)
            names.discard(name)
        matches = sorted(one for one in model if one.startswith(start[:1]))
        assert list(stored.scan(start[:1].encode(), start.encode())) == [model[one] for one in matches if one >= start]
        assert stored.first(start[:1].encode()) == (model[matches[0]] if matches else None)
        assert list(names.scan(start[:1], start)) == [one for one in matches if one > start]
        assert stored.get(key) == model.get(name) and stored.count == len(names) == len(model)


def test_format_1_has_the_results_and_states_of_release_5ebaf16():
    assert [digest_of(seed) for seed in range(3)] == ["581f8d28940680ba", "bd71b0783aa230a0", "338af3847140f86c"]


@pytest.mark.parametrize("state", ["waiting", "dead"])
def test_a_purge_after_an_upgrade_reads_only_the_jobs_that_it_deletes(state, monkeypatch):
    queues, keys, seen = Queues(), Rows.keys, []
    queues.raft._format, queues.raft.index = 1, 1
    for number in queues.put_all("a", [New(b"", attempts=1)] * 200)[:100]:
        queues.fail("a", number, queues.take("a", "ann", 1.0).token, "no")
    queues.raft._format = 2
    monkeypatch.setattr("raftify_ffi.kit._queues.state.MAX_JOBS_PER_COMMAND", 10)
    monkeypatch.setattr(Rows, "keys", lambda *arguments: (seen.append(key) or key for key in keys(*arguments)))
    assert [queues.purge_jobs("a", [state])[0] for _ in range(11)] == [10] * 10 + [0]
    assert len(seen) == 100
    later(queues, 0.0)
    assert not queues.jobs.items and sum(queues.counts("a")) == 100, "the other jobs have left format 1"


@dataclass
class Job:
    number: int
    queue: str
    data: bytes
    priority: int
    attempts: int
    expires: float
    state: str = ""
    #: When its delay or lease ends, and its place among the waiting jobs.
    until: float = 0.0
    place: int = 0
    taken: int = 0
    token: int = 0
    worker: str = ""


class Model:
    def __init__(self):
        self.jobs: dict[int, Job] = {}
        self.now, self.places = 0.0, 0

    def wait(self, job, delay=0.0, first=False):
        self.places += 1
        job.state, job.until, job.token = "delayed" if delay else "waiting", self.now + delay, 0
        job.place = -self.places if first else self.places
        if job.expires <= self.now:
            del self.jobs[job.number]

    def retry(self, job, delay=0.0, first=False):
        if job.taken < job.attempts:
            self.wait(job, delay, first)
        else:
            job.state, job.expires, job.token = "dead", float("inf"), 0

    def of(self, queue, state):
        return [job for job in self.jobs.values() if (job.queue, job.state) == (queue, state)]

    def head(self, queue):
        return min(self.of(queue, "waiting"), key=lambda job: (-job.priority, job.place), default=None)

    def next_event(self):
        times = [job.until for job in self.jobs.values() if job.state in ("delayed", "taken")]
        return min(times, default=float("inf"))

    def advance(self, now):
        self.now = now
        for job in list(self.jobs.values()):
            if job.state in ("waiting", "delayed") and job.expires <= now:
                del self.jobs[job.number]
            elif job.state == "delayed" and job.until <= now:
                self.wait(job)
            elif job.state == "taken" and job.until <= now:
                self.retry(job, first=True)


class Pair:
    """Two replicas that get the same commands. Only the second one restarts."""

    def __init__(self, format):
        self.steady, self.restarted = Replica(Queues, format=format), Replica(Queues, format=format)
        self.state, self.index = self.steady.state, 1

    def call(self, method, *arguments):
        signature, format = signature_of(method), self.steady.format
        entry = self.steady.machine.interface.beginning(method.name) + signature.write(arguments, {})
        entry = INTERNAL_PREFIX + entry if method is Queues.pass_time and format > 1 else entry
        self.index += 1
        applied = placed(1, False, format)(self.index, 1, float(self.index))
        result = self.steady.machine.apply(entry, applied)
        assert self.restarted.machine.apply(entry, applied) == result
        return signature.result(result)

    def report(self, now):
        self.call(Queues.pass_time, 1, now, self.index)


@pytest.mark.parametrize("seed", range(SEEDS))
async def test_queues_behave_like_the_model(seed, monkeypatch):
    draw, model, pair = random.Random(seed), Model(), Pair(format=1)
    upgrade_at = draw.choice([0, 100, 200])

    def duration():
        """Returns a time that ends apart from all others, so that the order of events is defined."""
        taken = {job.until for job in model.jobs.values()}
        return next(one / 8 for one in range(draw.randrange(8, 200), 9999) if model.now + one / 8 not in taken)

    def take(queue, delivered, lease, worker):
        job = model.head(queue)
        assert (delivered and delivered[:2]) == (job and (job.number, job.data))
        if job:
            job.state, job.taken, job.token, job.worker = "taken", job.taken + 1, delivered.token, worker
            job.until = model.now + lease
            assert delivered.taken == job.taken
        return job

    for step in range(400):
        if step == upgrade_at:
            pair.steady.format = 2
        is_upgraded, queue = pair.steady.format == 2, draw.choice(QUEUES)
        held = draw.choice(model.of(queue, "taken") or [None])
        match draw.randrange(16):
            case 0 | 1 | 2 | 3 | 4 | 5:
                priority = draw.choice([0, 0, 1, -1, -(2**63), 2**64 - 1])
                new = New(draw.randbytes(draw.choice([0, 3, 2000])), priority, draw.choice([0, 0, duration()]), 2)
                ttl = draw.choice([None, duration() + new.delay]) if is_upgraded else None
                if ttl:
                    (number,) = pair.call(Queues.put_jobs, queue, [Put(new, ttl, str(step))])
                else:
                    number = pair.call(Queues.put, queue, *new)
                model.jobs[number] = Job(number, queue, new.data, priority, 2, model.now + (ttl or float("inf")))
                model.wait(model.jobs[number], new.delay)
            case 6 | 7:
                lease, worker = duration(), f"worker {step}"
                take(queue, pair.call(Queues.take, queue, worker, lease), lease, worker)
            case 8 if is_upgraded:
                names, taker = draw.sample(QUEUES, 2), Taker(f"worker {step}", 1e6)
                deliveries = pair.call(Queues.take_from_queues, names, taker, 3).deliveries
                assert pair.call(Queues.take_from_queues, names, taker, len(deliveries) or 1).deliveries == deliveries
                jobs = []
                for one in deliveries:
                    assert one.queue == next(name for name in names if model.head(name))
                    jobs.append(take(one.queue, one.job, 1e6, one.worker))
                assert len(jobs) == 3 or not any(map(model.head, names))
                if draw.random() < 0.5:
                    pair.call(Queues.leave_queues, taker.worker, 3)
                    for job in reversed(jobs):
                        job.taken -= 1
                        model.wait(job, first=True)
                else:
                    for job in jobs:
                        lease = duration()
                        assert pair.call(Queues.renew_jobs, job.queue, [(Held(job.number, job.token), lease)]) == [True]
                        job.until = model.now + lease
            case 9 if held:
                assert not pair.call(Queues.done, queue, held.number, held.token + 1)
                assert pair.call(Queues.done, queue, held.number, model.jobs.pop(held.number).token)
            case 10 if held:
                delay = draw.choice([0, duration()])
                assert pair.call(Queues.fail, queue, held.number, held.token, "no", delay)
                model.retry(held, delay)
            case 11 if held:
                pair.call(Queues.leave, queue, held.worker)
                held.taken -= 1
                model.wait(held, first=True)
            case 12 if model.jobs:
                job = draw.choice(list(model.jobs.values()))
                if job.state == "dead":
                    assert pair.call(Queues.revive, job.queue, job.number)
                    job.taken = 0
                    model.wait(job)
                else:
                    assert pair.call(Queues.remove, job.queue, model.jobs.pop(job.number).number)
            case 13 if is_upgraded and draw.random() < 0.3:
                jobs = model.of(queue, state := draw.choice(list(STATES)))
                assert pair.call(Queues.purge_jobs, queue, [state])[0] == len(jobs)
                for job in jobs:
                    del model.jobs[job.number]
            case 14 if draw.random() < 0.2:
                await pair.restarted.restart()
            case _:
                model.advance(min(model.now + 1, model.next_event()))
        # A few jobs move out of format 1 at each step, so that both stores are in use for a long time.
        monkeypatch.setattr(job_store, "JOBS_PER_ALARM", 500 if not pair.state.jobs.ends else 2)
        pair.report(model.now)
        while pair.state._unreported_index or "_job deadlines" in pair.state.alarms.fresh:
            pair.report(model.now)
        for state in STATES if queue in pair.state.priorities else ():
            expected, after = model.of(queue, state), draw.randrange(pair.state.last + 1)
            page, has_more = pair.restarted.state.job_page(queue, state, after, 3)
            rest = [(job.number, job.data, job.taken) for job in expected if job.number > after]
            assert ([(job.number, job.data, job.taken) for job in page], has_more) == (rest[:3], len(rest) > 3)
            assert getattr(pair.state.counts(queue), state) == len(expected)
        totals = pair.restarted.state.queue_totals()
        assert all(getattr(totals, state) == sum(len(model.of(one, state)) for one in QUEUES) for state in STATES)
    assert await pair.steady.snapshot() == await pair.restarted.snapshot()
    assert pair.restarted.state.names() == QUEUES and not pair.state.jobs.items, "all jobs have left format 1"
    for queue in QUEUES:
        assert pair.call(Queues.delete, queue) == 0
    table, state = pair.state._job_table, pair.state
    assert not (table.records.count or table.lines.count or table.taken or table.payloads or table.tallies)
    assert not (state._job_deadlines.count or state._busy_slots or state.alarms.times or state.names())
