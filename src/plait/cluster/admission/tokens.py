"""Join tokens, which name the CA to trust, the secret that admits a host, and a manager's addresses.

    plait-1-AUTHORITY-SECRET-ADDRESS:PORT[_ADDRESS…]

AUTHORITY is the fingerprint of the CA's certificate, SECRET 128 random bits, both in base32. Further
addresses have no brackets, which some shells would expand. A later version may append fields of letters and
digits, each behind a hyphen.
"""

import hashlib
import re
from dataclasses import dataclass

from plait.model import checks, formats
from plait.model.checks import Invalid
from plait.model.messages import socket_text

_FORM = re.compile(
    r"(?:(?:sudo)?plaitclusterjoin)?plait-1-([a-z2-7]{52})-([a-z2-7]{26})"
    r"-(\[[0-9a-f:.]+\]|[0-9.]+):(\d{1,5})((?:_[0-9a-f:.]+){0,15})(?:-[a-z0-9]+)*"
)
_NUMBER = re.compile(r"plait-([0-9]{1,9})-")
_FOREIGN = re.compile(r"[^][a-z0-9:._-]")
"""Characters that no token has. `packaging/install.sh` reads a token by the same rules."""


@dataclass(frozen=True, slots=True)
class Token:
    """A parsed join token."""

    authority: str
    secret: str
    address: str
    port: int
    others: tuple[str, ...] = ()

    @property
    def addresses(self) -> tuple[str, ...]:
        return self.address, *self.others

    def __str__(self) -> str:
        places = "_".join((socket_text(self.address, self.port), *self.others))
        return f"plait-1-{self.authority}-{self.secret}-{places}"


def parse(text: str) -> Token:
    """Parse a token or the printed command, even if a terminal or an email has wrapped or quoted it.

    Raises Invalid, without the secret.
    """
    text = _FOREIGN.sub("", text.lower()).removesuffix(".")
    if numbered := _NUMBER.search(text):
        formats.check("this token", int(numbered[1]))
    parts = _FORM.fullmatch(text)
    if parts is None or not 0 < int(parts[4]) < 1 << 16:
        raise Invalid("this is not a join token", "create one with 'plait cluster token' on a manager")
    written = (parts[3].strip("[]") + parts[5]).split("_")
    address, *others = (str(checks.ip(address, "the token's address")) for address in written)
    return Token(parts[1], parts[2], address, int(parts[4]), tuple(others))


def digest(secret: str) -> str:
    """Return the hash of a secret.

    The store has only the hash, so reading the store is not enough to join.
    """
    return hashlib.sha256(secret.encode()).hexdigest()
