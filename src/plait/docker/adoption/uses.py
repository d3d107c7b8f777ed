"""The uses of an adopted network, for which the agent restores it after its removal.

Without the network, the next deployment creates a bridge. So everything counts that would miss its containers
there. The services of labels don't count, because they end with their containers.
"""

from collections.abc import AsyncIterator, Collection, Iterable

from plait.agent.replica.records import ReplicaRecords
from plait.docker.adoption.records import Adoption, Adoptions
from plait.frontends.engines import options
from plait.intent import Intent, NotFound, domain_groups
from plait.intent.cluster.docker import docked_networks
from plait.intent.lookup.additions import read_additions
from plait.intent.restrictions import NamedRestrictions
from plait.model.engines.docker import is_of_docker, plait_name
from plait.model.entities import EngineSettings, Port
from plait.model.routing.topology import span
from plait.model.security.policy import CLOSED, Group
from plait.model.security.restrictions import names_in
from plait.store import keys
from plait.store.reads import read_below

_NOTES = "groups of adopted network"


class FormerGroups:
    """The names of the security groups that each network's containers have had, which `down` removes.

    A network has no entry until a container has run in it, also after the loss of the replica.
    """

    def __init__(self, records: ReplicaRecords, adoptions: Adoptions) -> None:
        self._records = records
        self._adoptions = adoptions
        self.by_network = records.notes(_NOTES, frozenset[str])
        records.watchers.append(self._records_changed)
        self._records_changed([keys.GROUPS])

    def begin(self, network: str) -> None:
        """Note that a bridge is being adopted. Its former containers had no groups."""
        self._add(network, set())

    def follow_adoptions(self) -> None:
        """A record that was recovered from the store arrives after its ports."""
        self._records_changed([keys.GROUPS])
        for name in self.by_network.keys() - self._adoptions.by_name.keys():
            self.by_network.put(name, None)

    def _records_changed(self, changed: Collection[str]) -> None:
        if not self._adoptions.by_name:
            return
        own = keys.bound.prefix(self._records.host)
        if any(key.startswith(keys.GROUPS) for key in changed):  # A group may arrive after its port.
            changed = [own + id for id in self._records.values(own)]
        for key in changed:
            port = self._records.find(Port, key) if key.startswith(own) else None
            if port and not port.is_auxiliary:
                self._note(port)

    def _note(self, port: Port) -> None:
        if (adoption := self._adoptions.of_network(port.network)) is None:
            return
        groups = (self._records.find(Group, keys.group(id)) for id in port.groups)
        self._add(adoption.name, {group.name for group in groups if group} - {CLOSED})

    def _add(self, network: str, names: set[str]) -> None:
        self.by_network[network] = self.by_network.get(network, frozenset()) | names
        self._records.note(_NOTES, network, sorted(self.by_network[network]))


async def in_cluster(
    intent: Intent, host: str, adoption: Adoption, former_groups: Iterable[str] | None
) -> AsyncIterator[str]:
    """Yield the uses other than this host's containers, like "host h2". Raises StoreError."""
    try:
        network = await intent.networks.get(adoption.network)
    except NotFound:
        return
    for docker in await docked_networks(intent.store, network.id):
        if docker.host != host:
            yield f"host {docker.host}"
    async for rule in _rules(intent, adoption, former_groups or ()):
        yield rule
    given = EngineSettings(options=("pool", "internal") if adoption.wanted.is_internal else ("pool",))
    added = await read_additions(intent.store, network, given)
    for addition in (*added.ties, *added.settings):
        yield addition
    for application in await intent.applications.list():
        if application.name == plait_name(adoption.bridge.compose_project) and application.hosts:
            yield f"application {application.name!r}"
    for port in await read_below(intent.store, Port, keys.port.prefix(network.id)):
        # The store may still have the ports of containers that were removed a moment ago.
        if not port.is_auxiliary and not (port.host == host and is_of_docker(port)):
            yield f"port {port.name!r}"
    if former_groups is None and adoption.bridge.compose_project:
        yield "the rules that its former containers may have had"


async def _rules(intent: Intent, adoption: Adoption, former_groups: Iterable[str]) -> AsyncIterator[str]:
    named = {*former_groups, *options.read(adoption.wanted.options).groups}
    # Such a group is deleted while it is empty, and returns with its label.
    if any(name.startswith(domain_groups.PREFIX) for name in named):
        yield "the label plait.domains"
    subnets = list(map(span, adoption.wanted.prefixes))
    of_project = f"{adoption.bridge.compose_project}/"
    for group in await NamedRestrictions(intent).groups():
        is_naming = any(name.startswith(of_project) for name in names_in(group))
        if group.is_implicit:
            if is_naming:
                yield f"a restriction of {group.selector}"
            continue
        if group.name in named or is_naming:
            yield f"security group {group.name!r}"
        for rule in await intent.rules.list(group.id):
            if rule.cidr and any(subnet.covers(span(rule.cidr)) for subnet in subnets):
                yield f"a rule of security group {group.name!r}"
