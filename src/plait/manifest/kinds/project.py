"""A project: the kinds of its objects in their order, its stored objects, and those that others manage.

Records do not name their maker. Engines and Neutron are known by the names and devices that they choose.
"""

import re
from collections.abc import Collection, Iterator
from dataclasses import replace

from plait import features
from plait.intent.closing import named_groups
from plait.manifest.kinds.applications import ApplicationObject, PlacementObject
from plait.manifest.kinds.endpoints import BackendObject, PortObject, ServiceObject
from plait.manifest.kinds.expectations import ExpectationObject
from plait.manifest.kinds.external import FloatingObject, PublishedObject
from plait.manifest.kinds.hooks import FEATURE_MANIFEST
from plait.manifest.kinds.objects import Entities, ManifestObject, ObjectKey, Objects
from plait.manifest.kinds.policy import (
    AddressGroupObject,
    ConnectionObject,
    GroupObject,
    PrefixObject,
    RuleObject,
)
from plait.manifest.kinds.topology import (
    GatewayObject,
    InterfaceObject,
    NetworkObject,
    PeerObject,
    RouteObject,
    RouterObject,
    SubnetObject,
)
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import ATTACHED_DEVICE, Network, Port
from plait.model.security.policy import NEUTRON_NAME, Group
from plait.model.security.restrictions import Subject
from plait.model.services import Service

_CORE: tuple[type[ManifestObject], ...] = (
    NetworkObject,
    SubnetObject,
    RouterObject,
    InterfaceObject,
    PeerObject,
    GatewayObject,
    RouteObject,
    AddressGroupObject,
    PrefixObject,
    GroupObject,
    RuleObject,
    PortObject,
    ConnectionObject,
    ServiceObject,
    BackendObject,
    FloatingObject,
    PublishedObject,
    ApplicationObject,
    PlacementObject,
)
KINDS = features.merged(_CORE, (each for kinds in FEATURE_MANIFEST for each in kinds), lambda each: each.kind)
"""An object refers only to kinds before its own, or to its own."""

RANK = {each.kind: rank for rank, each in enumerate(KINDS)}

_IN_FILES: tuple[type[ManifestObject], ...] = (*KINDS, ExpectationObject)
PARTS: dict[str, dict[str, type[ManifestObject]]] = {
    owner: {each.section: each for each in _IN_FILES if each.part_of == owner}
    for owner in ("", *RANK, ExpectationObject.kind)
}
"""Kind -> the kinds of its parts, by their sections. The file itself is the kind ""."""

_KUBERNETES_NAME = re.compile(r"k8s\..+|.+[._].+\.svc")
"""The names of the groups, NodePorts and services of plait-kubernetes."""
_ENGINE_ROUTER = re.compile(r"docker-[0-9a-f]{8}")
_OWN_GROUP = re.compile(r"plait-(closed|devices|hosts|proxy|log-.+|domains-.+)")


class StoredProject:
    """`objects`: all of the project. `attached`: the ports of running endpoints that an agent plugged in.

    `containers`: the records of the ports that have a workload. `owned`: see `own_ports`.
    """

    def __init__(self, entities: Entities) -> None:
        self.entities = entities
        self.objects: Objects = {each.key: each for kind in KINDS for each in kind.stored(entities)}
        self.owned = {ObjectKey(PortObject.kind, name) for kind in KINDS for name in kind.own_ports(entities)}
        pods = {each.name for each in entities.own(Port) if each.pod}
        self.attached = {
            key: each
            for key, each in self.objects.items()
            if isinstance(each, PortObject)
            and (each.name in pods or ATTACHED_DEVICE.fullmatch(each.device or ""))
            and key not in self.owned
        }
        self._of_swarm = {
            ObjectKey(ServiceObject.kind, service.name): service
            for service in entities.own(Service)
            if service.has_all_ports
        }
        self.containers = {
            ObjectKey(PortObject.kind, each.name): each for each in entities.own(Port) if each.workload
        }

    def groups_naming(self, key: ObjectKey) -> set[ObjectKey]:
        """Return the groups that a port is in only because they name its container."""
        if (port := self.containers.get(key)) is None:
            return set()
        groups = (self.entities.get(Group, id) for id in named_groups(port) if id not in port.labelled)
        subject = Subject.of(port, self.entities.get(Network, port.network).name)
        naming = (group for group in groups if port.workload in group.containers)
        only = (group for group in naming if subject.selectors(group.id).isdisjoint(group.added))
        return {ObjectKey(GroupObject.kind, group.name) for group in only}

    def is_tied(self, thing: ManifestObject) -> bool:
        """Whether an object is a running endpoint's port, or refers to one, also by a subport or function."""
        ports = (self.objects[key] for key in thing.needs if KINDS[RANK[key.kind]].is_endpoint)
        return thing.key in self.attached or any(map(self.is_tied, ports))

    def is_of_program(self, rule: RuleObject) -> bool:
        """Whether Plait, Kubernetes or Neutron has written a rule."""
        return not rule.sources and (rule.owner.startswith("plait-") or self._is_managed(rule))

    def exported(self) -> Iterator[ManifestObject]:
        """Yield the objects that outlive the running endpoints."""
        for each in self.objects.values():
            if each.key in self.owned:
                continue
            if each.key in self._of_swarm and not self._of_swarm[each.key].ports:
                continue  # No file can describe it, and its swarm creates it again.
            if not self.is_tied(each):
                yield each
            elif isinstance(each, FloatingObject):
                yield replace(each, port=None, inside=None)

    def managed(self, stated: Collection[ObjectKey]) -> set[ObjectKey]:
        """Return the objects of engines, Kubernetes and Neutron. `stated`: those that files describe."""
        found = {key for key, each in self.objects.items() if self._is_managed(each)}
        served = {ObjectKey(ServiceObject.kind, key.owner) for key in found if key.kind == BackendObject.kind}
        found |= {
            key
            for key, each in self.objects.items()
            if isinstance(each, PublishedObject) and each.is_anonymous and not served.isdisjoint(each.needs)
        }
        # A container that a command has added needs its group at its next start.
        joined = (group for group in self.entities.own(Group) if group.added)
        found |= {ObjectKey(GroupObject.kind, group.name) for group in joined}.difference(stated)
        return (found.union(self._provided(stated)) & self.objects.keys()) - self.owned

    def _provided(self, stated: Collection[ObjectKey]) -> Iterator[ObjectKey]:
        """Yield the objects that the networks of engines consist of (`frontends/engines/provisioning.py`)."""
        networks, groups = self.entities.names(Network), self.entities.names(Group)
        in_use = {each.network for each in self.attached.values()}
        led_out = set()
        for docker in self.entities.all(DockerNetwork):
            if (name := networks.get(docker.network)) is None:
                continue
            in_use.add(name)
            yield ObjectKey(NetworkObject.kind, name)
            if docker.external is not None:
                led_out.add(name)
            yield from (ObjectKey(SubnetObject.kind, pool.prefix, name) for pool in docker.pools)
            yield from (ObjectKey(GroupObject.kind, groups[id]) for id in docker.groups if id in groups)
        for key, each in self.objects.items():
            if isinstance(each, ApplicationObject) and in_use:
                yield key  # A file of rules must not prune the guard against a second database.
            if isinstance(each, InterfaceObject) and each.network in in_use:
                # A file that describes a network decides on its routers, unless an engine gives it egress.
                is_engines = each.network in led_out or _ENGINE_ROUTER.fullmatch(each.owner)
                if is_engines or ObjectKey(NetworkObject.kind, each.network) not in stated:
                    yield from (key, ObjectKey(GatewayObject.kind, "", each.owner))

    def _is_managed(self, thing: ManifestObject) -> bool:
        called = getattr(thing, "name", None) or "", thing.owner
        if any(NEUTRON_NAME.match(each) or _KUBERNETES_NAME.fullmatch(each) for each in called):
            return True
        if isinstance(thing, GroupObject):
            return _OWN_GROUP.fullmatch(thing.name) is not None
        if isinstance(thing, ConnectionObject) and thing.disconnect and thing.names_container:
            return True  # Its removal opens a container that the files may not know.
        return thing.key in self._of_swarm or self.is_tied(thing)
