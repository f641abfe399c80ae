"""`Rejection`: how the leader of a datastore answers a command that has raised."""

from ..._errors import Refused


class Rejection(Refused):
    """The verdict on a command that has raised. Sending it runs none of the application's code."""

    def __init__(self, text: str, cause: BaseException) -> None:
        super().__init__(text)
        self.cause = cause

    def to_text(self) -> str:
        return self.text
