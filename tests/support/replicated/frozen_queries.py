"""Runs queries and watches on a machine, as the query threads and the engine of its node would."""

import itertools
import struct

import msgspec

from raftify_ffi._classes.definition.replicated import signature_of


def encode_query(machine, method, *arguments):
    interface = machine.interface
    written = msgspec.Raw(signature_of(method).write(arguments, {}))
    return msgspec.msgpack.encode([interface.name, interface.version, method.__name__, written])


def kept_state(machine, watch=0):
    """Returns the state of a query that is still running."""
    frozen = machine.isolation.current()
    machine.isolation.keep(frozen, watch)
    return frozen


class Watchers:
    def __init__(self, machine):
        self._machine = machine
        self._tokens = itertools.count(1)
        #: The method, the arguments and the last result of each watch, by its token.
        self.results = {}
        machine.watched.changed_by(1)  # a new state makes every watch run again

    def begin(self, method, *arguments):
        """Returns the token, and a function that runs the query on a state."""
        token, data = next(self._tokens), encode_query(self._machine, method, *arguments)
        self._machine.watched.add(token, data)
        work = self._machine.isolation.watch_work(token)

        def run(frozen):
            self.results[token] = method, arguments, signature_of(method).result(work(data, None, frozen))

        return token, run

    def watch(self, method, *arguments):
        token, run = self.begin(method, *arguments)
        run(self._machine.isolation.current())
        return token

    def end_batch(self):
        """Returns the tokens that the machine has reported, or None for all."""
        packed = self._machine.watched.changed_by(1)
        return None if packed is None else {token for (token,) in struct.iter_unpack("<Q", packed)}
