"""Collects the warnings about the unexpected exceptions in a run of `check` or `rehearse`."""

from typing import Final

from .._apply.exception_places import ExceptionPlace, unexpected_place

_MAX_PLACES: Final = 100


class Crashes:
    """Has one warning for each place, like a node."""

    def __init__(self) -> None:
        #: The warning is empty if the place is silenced.
        self._warnings: dict[ExceptionPlace, str] = {}
        self._first_place_by_command: dict[str, ExceptionPlace] = {}
        self._succeeded: set[str] = set()

    def add(self, source: str, error: BaseException | None, command: str = "") -> None:
        """Notes the outcome of a call. `source` describes it, and `command` is the name of its command."""
        if error is None:
            self._succeeded.add(command)
            return
        if (place := unexpected_place(error)) is None:
            return

        if place not in self._warnings and len(self._warnings) < _MAX_PLACES:
            self._warnings[place] = "" if place.is_silenced() else place.warning(source, error)
        if command and self._warnings.get(place):
            self._first_place_by_command.setdefault(command, place)

    def warnings(self) -> list[str]:
        """They also name each command that has crashed and never succeeded, because it is then mostly unchecked."""
        texts = []
        for place, warning in self._warnings.items():
            crashed = [name for name, first in self._first_place_by_command.items() if first == place]
            if unchecked := [name for name in crashed if name not in self._succeeded]:
                texts.append(
                    f"no call of {' or '.join(unchecked)} succeeded, so the rest of its code was not checked: {warning}. "
                    "Add a call that succeeds. If it needs a generated id, let the earlier command accept that id as an "
                    "argument"
                )
            elif warning:
                texts.append(warning)
        return texts
