"""Frees what a handled exception still holds."""


def drop_tracebacks(error: BaseException | None) -> None:
    """Drops the tracebacks of an exception and of its contexts.

    A traceback holds the frames' variables, such as a request's data. One of them is usually the task or future that
    holds the exception, and only a garbage collection would free that cycle.
    """
    while error is not None and error.__traceback__ is not None:
        error.__traceback__ = None
        error = error.__context__
