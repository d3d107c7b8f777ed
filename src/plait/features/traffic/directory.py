"""The ports, security groups and rules of a project at one time, and the node of each port."""

from collections import defaultdict
from collections.abc import Iterable, Mapping

from plait.features.suggest.edges import Node, members_of, node_of, nodes_of
from plait.intent import Intent
from plait.intent.policy.rules import rules_of
from plait.model.entities import Port
from plait.model.security.policy import Group, Rule
from plait.model.services import Backend
from plait.store import keys
from plait.store.reads import readable


class Directory:
    """`ports` and `nodes` are by the names of ports, and `groups` by id.

    `rules`: by the id of their group, as far as `read_rules` has read them.
    """

    def __init__(self, ports: Iterable[Port], groups: Iterable[Group], services: Mapping[str, str]) -> None:
        """`services`: the names of load balancers by the ids of their backends' ports."""
        self.ports = {port.name: port for port in ports}
        self.groups = {group.id: group for group in groups}
        self.rules: dict[str, list[Rule]] = {}
        names = {id: group.name for id, group in self.groups.items()}
        folded = nodes_of(members_of(self.ports.values(), names, services).values(), names.values())
        self.nodes = {name: folded[node_of(port)] for name, port in self.ports.items()}
        self.members: defaultdict[Node, list[str]] = defaultdict(list)
        for name, node in self.nodes.items():
            self.members[node].append(name)

    def rules_of(self, port: Port) -> list[Rule]:
        return [rule for group in port.groups for rule in self.rules.get(group, ())]


async def read_directory(intent: Intent) -> Directory:
    """Raises StoreError."""
    balancers = await intent.services.list()
    snapshots = await intent.store.snapshots([keys.backend.prefix(service.id) for service in balancers])
    services = {
        backend.key: service.name
        for service, backends in zip(balancers, snapshots, strict=True)
        for backend in readable(Backend, backends.items)
    }
    return Directory(await intent.ports.list(), await intent.groups.list(), services)


async def read_rules(intent: Intent, directory: Directory, ports: Iterable[str | None]) -> None:
    """Add the rules that filter the ports with these names to a directory. Raises StoreError."""
    known = (directory.ports[name] for name in ports if name is not None and name in directory.ports)
    for group in {group for port in known for group in port.groups} - directory.rules.keys():
        directory.rules[group] = await rules_of(intent.store, group)
