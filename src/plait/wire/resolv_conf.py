"""Which servers a host asks, and how: resolv.conf(5), as far as it concerns a server that forwards.

`search` and `ndots` complete the names that programs ask for: containers have their own.
"""

from ipaddress import ip_address

import msgspec

Server = str
"""An address, IPv4 or IPv6."""

MAX_SERVERS = 3
"""As many as the C library asks (MAXNS)."""
LOCAL_SERVERS = ("127.0.0.1",)
"""Without a `nameserver` line the C library asks this machine."""
MAX_TIMEOUT_S = 30
MAX_ATTEMPTS = 5


class ServerOptions(msgspec.Struct, frozen=True, omit_defaults=True):
    """The `options` that matter here. `next_after_s` is their `timeout`, `uses_tcp` their `use-vc`."""

    next_after_s: float = 0.8
    attempts: int = 3
    rotates: bool = False
    uses_tcp: bool = False


def servers(text: str) -> tuple[Server, ...]:
    """The addresses, the first `MAX_SERVERS`; a link-local one keeps its zone (`fe80::1%eth0`)."""
    found: list[str] = []
    for line in text.splitlines():
        fields = line.split()
        if len(fields) < 2 or fields[0] != "nameserver":
            continue
        try:
            address = str(ip_address(fields[1]))
        except ValueError:
            continue  # As the C library does.
        if address not in found:
            found.append(address)
    return tuple(found[:MAX_SERVERS])


def options(text: str) -> ServerOptions:
    """The options of all `options` lines; the last of two equal ones counts."""
    found: dict[str, float | int | bool] = {}
    for line in text.splitlines():
        keyword, *fields = line.split() or [""]
        for field in fields if keyword == "options" else ():
            name, _, value = field.partition(":")
            number = int(value) if value.isascii() and value.isdigit() else 0
            match name:
                case "timeout" if number:
                    found["next_after_s"] = float(min(number, MAX_TIMEOUT_S))
                case "attempts" if number:
                    found["attempts"] = min(number, MAX_ATTEMPTS)
                case "rotate":
                    found["rotates"] = True
                case "use-vc":
                    found["uses_tcp"] = True
    return msgspec.convert(found, ServerOptions)
