"""An argument of `plait forward`, in the order of `ssh -L`: `[[ADDRESS:]LOCAL:]TARGET:PORT`."""

import re
from typing import NamedTuple

from plait.model import spelling
from plait.model.checks import Invalid

PATH = "/api/v1/forward"
LOOPBACK = ("127.0.0.1", "::1")
_FORM = re.compile(r"(?:(?:(?P<address>.+):)?(?P<local>[^:]*):)?(?P<target>[^:]+):(?P<number>[^:]+)")
_EXAMPLES = "db:5432, 15432:db:5432 or 0.0.0.0:15432:db:5432"


class ForwardSpec(NamedTuple):
    """Connections to port `local` (0: any free one) of `addresses` lead to TCP port `number` of `target`."""

    addresses: tuple[str, ...]
    local: int
    target: str
    number: int

    @property
    def remote(self) -> str:
        return f"{self.target}:{self.number}"


def parse(text: str) -> ForwardSpec:
    """Raises Invalid."""
    found = _FORM.fullmatch(text.strip())
    if found is None or not text.strip().isprintable():
        raise Invalid(f"{text!r} is no target with a port", f"write it like {_EXAMPLES}")
    number = tcp_port(found["number"].lower().removesuffix("/tcp"))
    if found["local"] is None:
        local = number
    elif not re.fullmatch("[0-9]*", found["local"]):
        raise Invalid(f"{text!r} has no local port before its target", f"write it like {_EXAMPLES}")
    else:
        local = tcp_port(found["local"]) if found["local"].strip("0") else 0
    is_loopback = (found["address"] or "localhost").lower() == "localhost"
    addresses = LOOPBACK if is_loopback else (str(spelling.address(found["address"], "local address")),)
    return ForwardSpec(addresses, local, found["target"], number)


def tcp_port(text: str) -> int:
    """Raises Invalid."""
    if not re.fullmatch("[0-9]{1,5}", text) or not 1 <= int(text) <= 65535:
        raise Invalid(f"{text[:60]!r} is no TCP port", "write a number from 1 to 65535")
    return int(text)
