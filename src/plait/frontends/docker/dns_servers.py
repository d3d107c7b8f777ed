"""Containers with DNS servers of their own (`--dns`), which replace those of daemon.json.

    Plait's resolver, then others    it refuses names that are not Plait's, and Docker asks the next server
    another server first             its answers pass Plait's resolver (`apps/host_services.py`)
    a server at a loopback address   names of other hosts are not found: the host's status has the remedy

Docker asks the next server after REFUSED or SERVFAIL, and takes NXDOMAIN as final. With the option `ndots` it
passes on no name without a dot. Source: moby 20.10 to 29, libnetwork/resolver.go.
"""

from collections.abc import Sequence

import msgspec

from plait.agent.frontend import Site
from plait.model.entities import Endpoint, OtherNames, Port
from plait.model.fault_kinds import NO_REMOTE_NAMES
from plait.model.faults import Fault
from plait.model.host_address import RESOLVERS, any_resolver, resolver_of
from plait.model.view.lens import Lens
from plait.model.view.records import Key

COMPONENT = "container names"


class DnsSettings(msgspec.Struct, frozen=True, kw_only=True):
    """A container's `--dns`, `--dns-option` and `--dns-search`."""

    servers: Sequence[str] = ()
    options: Sequence[str] = ()
    search: Sequence[str] = ()


class DnsServers:
    """Handles the DNS settings of containers that have servers of their own."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._problems: dict[str, Fault] = {}
        """By port id: why its container would not find the names of other hosts."""
        self._reported: list[Fault] = []
        site.engine.on_dirty(self._view_changed)

    async def follow(self, container: str, settings: DnsSettings, ports: Sequence[Port]) -> None:
        """Apply the settings of a container to all its ports. Raises NotFound, StoreError."""
        ours = self._resolvers(ports)
        wanted = OtherNames.FORWARD if ours.issuperset(settings.servers) else OtherNames.REFUSE
        reason = _loopback_problem(settings, ports) or self._ndots_problem(settings)
        for port in ports:
            if port.other_names is not wanted:
                await self._site.own.intent(port.project).ports.set(port.id, other_names=wanted)
            if reason and self._site.config.dns:
                self._problems[port.id] = NO_REMOTE_NAMES(container=container, reason=reason)
            else:
                self._problems.pop(port.id, None)
        self._report()

    def _resolvers(self, ports: Sequence[Port]) -> set[str]:
        """Return the addresses at which these ports reach Plait's resolver."""
        lens = Lens(self._site.engine.view)
        networks = filter(None, (lens.network(port.network) for port in ports))
        of_subnets = (
            resolver_of(network, subnet) for network in networks for subnet in lens.subnets(network.id)
        )
        return {*RESOLVERS, *filter(None, of_subnets)}

    def _ndots_problem(self, settings: DnsSettings) -> str:
        zone = self._site.config.dns_zone
        if zone in settings.search or not any(option.startswith("ndots:") for option in settings.options):
            return ""
        return f"because of its option ndots: start it with '--dns-search {zone}' (Compose's dns_search)"

    def _view_changed(self, dirty: set[Key]) -> None:
        if not self._problems:
            return
        view = self._site.engine.view
        for key in dirty:
            if key.kind == "port" and view.get(Port, key.id) is None:
                self._problems.pop(key.id, None)
        self._report()

    def _report(self) -> None:
        problems = (problem for port, problem in self._problems.items() if self._has_other_hosts(port))
        if (faults := list(dict.fromkeys(problems))) != self._reported:
            self._reported = faults
            self._site.engine.components.set_problems(COMPONENT, faults)

    def _has_other_hosts(self, id: str) -> bool:
        """Whether the network of a port has endpoints on other hosts."""
        view = self._site.engine.view
        port = view.get(Port, id)
        members = () if port is None else view.members("endpoints", port.network).values()
        return any(isinstance(endpoint, Endpoint) and endpoint.host != view.host for endpoint in members)


def _loopback_problem(settings: DnsSettings, ports: Sequence[Port]) -> str:
    """Return the problem of a container whose queries pass no port."""
    if not settings.servers or not settings.servers[0].startswith(("127.", "::1")):
        return ""
    has_v4 = any(":" not in address for port in ports for address in port.ips)
    ours, first = any_resolver(version=4 if has_v4 else 6), settings.servers[0]
    return f"because it asks {first} first: start it with '--dns {ours} --dns {first}' (Compose's dns)"
