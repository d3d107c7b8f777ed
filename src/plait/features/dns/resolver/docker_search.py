"""Docker's search in a container's networks, as if all containers were on this host.

Rule 1: NAME comes before NAME.NETWORK, links before names, and the networks in the container's order.
Rule 2: an address has the name NAME.NETWORK. NETWORK is Docker's name on this host, so that it resolves here.
Rule 3: an alias of this host's containers wins over a load balancer of that name, which may lack their ports.
It is no reverse name, because on other hosts it leads to the load balancer.
Source: moby 20.10 to 29, libnetwork/sandbox.go (`ResolveName`, `ResolveIP`).
"""

from collections.abc import Callable, Iterator, Sequence

from plait.features.dns.resolver.network_names import NOTHING, TASKS, NameRecords, NameTable
from plait.model.engines.container_dns import JoinedNetwork
from plait.wire.dns import Labels, labels_of


class DockerSearch:
    """`table` returns the names in a network of Plait's, or those of this host in one of Docker's, by id."""

    def __init__(self, networks: Sequence[JoinedNetwork], table: Callable[[str], NameTable]) -> None:
        self._networks = networks
        self._suffixes = [(labels_of(joined.name) or (), joined) for joined in networks]
        self._table = table

    def find(self, name: Labels) -> tuple[JoinedNetwork, NameRecords] | None:
        """Return the first network that has a name, and the records there."""
        for own, networks in self.readings(name):
            linked = [
                (joined, labels_of(target) or ())
                for joined in networks
                for alias, target in joined.links
                if labels_of(alias) == own
            ]
            for joined, wanted in (*linked, *((joined, own) for joined in networks)):
                ours, local = self._table(joined.network), self._table(joined.id)
                is_balanced = wanted[:1] != (TASKS,) and ours.is_of_service(wanted)
                for table in (local, ours) if is_balanced else (ours, local):
                    if (records := table.find(wanted)) is not None and records != NOTHING:
                        return joined, records
        return None

    def name_of(self, address: bytes) -> Labels | None:
        """Return the reverse name of a packed address. An inspection has it before the port does."""
        for suffix, joined in self._suffixes:
            ours = self._table(joined.network)
            local = self._table(joined.id).names_of(address)
            if names := [name for name in local if not ours.is_of_service(name)] or ours.names_of(address):
                return (*names[0], *suffix)
        return None

    def readings(self, name: Labels) -> Iterator[tuple[Labels, Sequence[JoinedNetwork]]]:
        """Yield a name with all networks, and then without the name of each network that it ends with."""
        yield name, self._networks
        for suffix, joined in self._suffixes:
            if 0 < len(suffix) < len(name) and name[-len(suffix) :] == suffix:
                yield name[: -len(suffix)], [joined]
