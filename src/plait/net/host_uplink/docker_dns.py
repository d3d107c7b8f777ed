"""Docker's own DNS servers, which answer the names outside Plait as they did before `plait docker setup`.

That command makes Plait's resolver the first server of all containers. Those on Docker's bridges or in the
host's network can't reach it, and glibc would wait 5 s for each name. So the host translates their queries to
Docker's former first server. A `reject` would not do, because ICMP errors are rate-limited.

Docker, glibc and musl ask only three servers, and Plait's resolver has two addresses. The first stands
for the former first server, so that one moves to the end of the list, and the second one stays the fallback.

DNAT can't replace a third server, or a stub on loopback that routes by domain. On such a host the queries go
through the host uplink to Plait's resolver, which forwards them all. Firewalls accept that link already,
while they would drop a query to the host itself.
"""

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Literal

import msgspec

from plait.model import formats
from plait.model.engines.container_dns import Upstream
from plait.model.networks.host_address import LINK_LOCAL_V4, RESOLVERS
from plait.net.docker.dockerd import DAEMON_JSON, Dockerd
from plait.net.ip import host_dns
from plait.runtime.input_file import document_text, read_bytes
from plait.wire.resolv_conf import ServerOptions

QUERY = f"ip daddr {LINK_LOCAL_V4} meta l4proto {{ tcp, udp }} th dport 53"
"""The match of these queries in nftables."""
RELAYS_TABLE = "plait-docker-dns"
"""The IPv4 table that translates them on a host without an agent."""


class SetupRecord(msgspec.Struct, frozen=True):
    """The configuration's text before Plait changed it (None: no file), and the servers that Plait wrote.

    `first`: the server that was moved to the end of them, if any.
    """

    before: str | None
    dns: list[str]
    first: str | None = None

    def in_order(self, listed: Sequence[str]) -> list[str]:
        """Return the listed servers but Plait's, in the order in which they are to be asked."""
        return sorted((each for each in listed if each not in RESOLVERS), key=lambda each: each != self.first)


def with_resolver(before: str | None, others: Sequence[str]) -> SetupRecord:
    """Return the record that puts Plait's resolver before other servers."""
    if len(others) > 1 and ":" not in others[0]:
        return SetupRecord(before, [*RESOLVERS, *others[1:], others[0]], first=others[0])
    return SetupRecord(before, [*RESOLVERS, *others])


def record_file(file: Path) -> Path:
    return file.with_name(f"{file.name}.before-plait")


def read_record(file: Path) -> SetupRecord:
    """Return the record of a configuration; an empty one if there is none. Raises NewerFormat."""
    try:
        return formats.decode(SetupRecord, record_file(file).read_bytes(), record_file(file))
    except (OSError, msgspec.DecodeError):
        return SetupRecord(None, [])


def _known_record(file: Path) -> SetupRecord:
    """The agent only reads the record, and without one it takes the servers as they are listed."""
    try:
        return read_record(file)
    except formats.NewerFormat:
        return SetupRecord(None, [])


def next_server(file: Path = DAEMON_JSON) -> str | None:
    """Return the first IPv4 server behind Plait's resolver; None if Docker has none, or not that resolver."""
    listed = _listed(_text(file))
    others = _known_record(file).in_order(listed) if listed[:1] == [LINK_LOCAL_V4] else []
    return next((each for each in others if ":" not in each), None)


def has_resolver(file: Path = DAEMON_JSON) -> bool:
    """Whether Plait's resolver is the first server in Docker's configuration."""
    return _listed(_text(file))[:1] == [LINK_LOCAL_V4]


def stand_in(file: Path = DAEMON_JSON) -> str | None:
    """Return the first IPv4 server that containers would ask without Plait, for a host without a resolver.

    None if there is none, or if the host's own server has the resolver's address, as Amazon's does.
    """
    if LINK_LOCAL_V4 in (of_host := host_dns.of_containers()):
        return None
    # Without a record, the operator may have written the whole list.
    unrecorded = None if _known_record(file).dns else next_server(file)
    chosen = list(filter(host_dns.answers_containers, filter(None, (*chosen_servers(file), unrecorded))))
    return next((server for server in chosen or of_host if ":" not in server), None)


def needs_resolver(file: Path = DAEMON_JSON, root: Path = Path("/")) -> bool:
    """Return whether `next_server` and the fallback differ from the servers that Docker would have asked."""
    record = _known_record(file)
    # Amazon's resolver has the address of Plait's, so the host's own queries would loop.
    if not record.dns or LINK_LOCAL_V4 in host_dns.of_containers(root):
        return False
    asked = next_server(file), *_listed(_text(file))[2:3]
    return tuple(dict.fromkeys(asked)) != (chosen_servers(file) or host_dns.of_host(root)[0])


def default_setting(name: Literal["search", "options"], root: Path = Path("/")) -> list[str]:
    """Return the search domains or the options of the containers that have none of their own."""
    with suppress(ValueError, LookupError, TypeError):
        key = "dns-search" if name == "search" else "dns-opts"
        if chosen := json.loads(_text(root / DAEMON_JSON.relative_to("/")))[key]:
            return list(map(str, chosen))
    lines = re.findall(rf"^{name}[ \t](.*)", _text(root / host_dns.RESOLV_CONF), re.MULTILINE)
    return " ".join(lines[-1:] if name == "search" else lines).split()


def chosen_servers(file: Path = DAEMON_JSON) -> tuple[str, ...]:
    """Return the servers that the operator has given Docker; none if Plait has only copied the host's."""
    listed, record = _listed(_text(file)), _known_record(file)
    if listed == record.dns:
        listed = _listed(record.before or "")
    elif record.dns:
        return tuple(record.in_order(listed))
    # Early versions kept no record of their copies, which may be stale by now.
    return () if LINK_LOCAL_V4 in listed else tuple(listed)


def servers_of_host(*, has_docker: bool) -> tuple[tuple[str, ...], ServerOptions]:
    """Return the servers for outside names: the operator's choice for Docker, or else the host's own."""
    servers, options = host_dns.of_host()
    return (has_docker and chosen_servers()) or servers, options


def upstream_of(daemon: Dockerd) -> Upstream:
    """Return the servers of a dockerd's containers. It has read its configuration only at its start."""
    file = daemon.configuration
    if not (servers := daemon.values("--dns") or _listed(_text(file))):
        return Upstream.HOST
    with suppress(OSError):
        is_ours = servers[0] in RESOLVERS
        written = record_file(file) if is_ours and record_file(file).exists() else file
        if daemon.values("--dns") or written.stat().st_mtime <= daemon.started_at:
            return Upstream.PLAIT if is_ours else Upstream.DAEMON
    return Upstream.UNKNOWN


def _text(file: Path) -> str:
    try:
        return document_text(read_bytes(file), "replace")
    except OSError:
        return ""


def _listed(text: str) -> list[str]:
    """Return the valid addresses in a configuration's `dns`."""
    found = []
    with suppress(ValueError, LookupError, TypeError):
        for each in map(str, json.loads(text)["dns"]):
            with suppress(ValueError):
                ip_address(each)
                found.append(each)
    return found
