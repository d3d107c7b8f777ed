"""Whether the host's own routing daemon is set up to listen at the BGP port of the border's address.

FRR and BIRD listen at all addresses by default. That fails while GoBGP listens at one, and they don't retry.
Their files are read instead of their sockets, because they may start after the agent.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

FILES = (
    (
        Path("/etc/frr/daemons"),
        r"""^bgpd=["']?yes""",
        r"""^bgpd_options=.*[\s"'](-l|--listenon|(-p|--bgp_port)(?![\s=]*179\b))""",
    ),
    (
        Path("/etc/bird/bird.conf"),
        r"^\s*(protocol|template)\s+bgp\b",
        r"^[^#\n]*\bstrict\s+bind(?!\s+(no|off))",
    ),
)
"""Each file, the line that turns BGP on, and the line that limits the listener. Source: bgpd(8); BIRD 2."""


def claim_times(address: str) -> Iterator[float]:
    """Yield the time of the last change of each file by which a daemon claims the port at `address`."""
    for path, enables, limits in FILES:
        with suppress(OSError):
            text = path.read_text(errors="replace")
            limit = re.search(f"{limits}.*", text, re.MULTILINE)
            own = {address, "::" if ":" in address else "0.0.0.0"}
            spares = limit is not None and own.isdisjoint(re.split(r"""[\s="']""", limit[0]))
            if re.search(enables, text, re.MULTILINE) and not spares:
                yield path.stat().st_mtime
