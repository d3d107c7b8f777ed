"""Messages and errors that carry their remedy as a value.

People read one line, "problem: remedy". The API and the doctor show the halves apart, and can't find the
border in the text, because both halves may have colons.
"""

from collections.abc import Iterable, Sequence
from typing import Self


class Message(str):
    """The line "problem: remedy". Convert it by `str` for a record, because msgspec encodes no subclass."""

    remedy: str

    def __new__(cls, problem: str, remedy: str = "") -> Self:
        message = super().__new__(cls, f"{problem}: {remedy}" if remedy else problem)
        message.remedy = remedy
        return message

    @classmethod
    def ending_in(cls, line: str, remedy: str) -> Self:
        """Return a whole line, which has this remedy only if it ends in it."""
        problem = line.removesuffix(f": {remedy}") if remedy else line
        return cls(problem, "" if problem == line else remedy)

    @classmethod
    def quoting(cls, cause: object, *, after: str = "") -> Self:
        """Return the text of an error or a message, `after` some words, with its remedy."""
        return cls.ending_in(f"{after}{cause}", remedy_of(cause))

    @classmethod
    def joined(cls, causes: Iterable[object]) -> Self:
        """Return several messages as one line, with the remedy of the last."""
        *earlier, last = list(causes) or [""]
        return cls.quoting(last, after="".join(f"{cause}; " for cause in earlier))

    def or_else(self, remedy: str) -> Self:
        """Return the message with a further remedy."""
        return type(self)(self.problem, f"{self.remedy}; or {remedy}" if self.remedy else remedy)

    @property
    def problem(self) -> str:
        return self.removesuffix(f": {self.remedy}") if self.remedy else str(self)


def abridged(text: str, most: int) -> str:
    """Return a text of at most `most` characters, which shows it if its end is missing."""
    return text if len(text) <= most else f"{text[: most - 3]}..."


def first_of(texts: Sequence[str], most: int) -> list[str]:
    """Return at most `most` texts. If some are left out, the last one counts them."""
    return list(texts) if len(texts) <= most else [*texts[: most - 1], f"and {len(texts) - most + 1} more"]


def socket_text(host: str, port: int | str) -> str:
    """Return an address or a name with its port, like `10.0.0.5:80` or `[fd00::5]:80`."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class PlaitError(Exception):
    """An error that a user can fix. `problem` may be a whole `Message`."""

    def __init__(self, problem: object = "", remedy: str = "") -> None:
        super().__init__(Message(str(problem), remedy) if remedy else problem)

    @property
    def remedy(self) -> str:
        return remedy_of(self.args[0])

    def __str__(self) -> str:
        return str(self.args[0])


def remedy_of(cause: object) -> str:
    """Return the remedy of an error, a message or a fault; "" if it has none.

    An error that ends by quoting the one that it has handled has that one's remedy.
    """
    quoted = cause
    while quoted is not None:
        remedy: str = getattr(quoted, "remedy", "")
        if remedy and str(cause).endswith(f": {remedy}"):
            return remedy
        quoted = getattr(quoted, "__cause__", None) or getattr(quoted, "__context__", None)
    return ""
