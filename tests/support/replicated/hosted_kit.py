"""Calls the kit of a `Pair`'s datastore."""

from raftify_ffi._calls.calls import Path, beginning_of
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi.kit._common.values import value_of


def kit_call(part, method, *arguments):
    beginning = beginning_of(method.owner.__raftify__.name, 1, method.__name__)
    return beginning + signature_of(method).write(arguments, {}) + Path((part,)).data


def ask_kit(machine, part, method, *arguments):
    return signature_of(method).result(machine.query(kit_call(part, method, *arguments)))


def stored_jobs(machine, queue):
    """Returns the values of all jobs in a queue, oldest first."""
    kit = machine.kit.used
    if kit is None or not kit.state.queues._has_queue(queue):
        return []
    states = ("waiting", "delayed", "taken", "dead")
    jobs = [job for state in states for job in kit.state.queues.job_page(queue, state, 0, 1000)[0]]
    return [value_of(job.data) for job in sorted(jobs)]
