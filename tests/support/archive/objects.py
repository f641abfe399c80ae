"""Fills an archive with objects, without a node."""

from raftify_ffi._archive.layout import Period, key_of

PERIOD = Period(10, "aa", "aa", "start")


def put(catalog, stem, data=b""):
    catalog.destination.put(key := key_of(stem, [data]), [data], len(data))
    return key


def fill(catalog, period=PERIOD, *, bases=(), chunks=(), marks=()):
    """Writes objects in which the time of each entry is 100 times its index."""
    for first, last in chunks:
        put(catalog, period.chunk_stem(first, last, last * 100, 5), b"chunk")
    for index in bases:
        put(catalog, period.base_stem(index, index * 100, "", 4), b"base")
    for index, time_us in marks:
        put(catalog, period.mark_stem(index, time_us))


def spans(chunks):
    return [(chunk.first, chunk.last) for chunk in chunks]
