"""A cluster's objects beside a store in memory, and the rounds of a controller between them."""

import asyncio
from ipaddress import ip_address, ip_network
from itertools import count

import msgspec
from tests.lab.kubernetes import objects as yaml
from tests.unit.manifest.stores import WatchedStore

from plait.intent import Intent, PortSpec
from plait.model.entities import Network, Port
from plait.model.networks.addresses import HOST_MACS
from plait.model.security.policy import Action, AddressEntry, Direction, Group, Rule
from plait.store.api import ABSENT, KeyAt
from plait_kubernetes import controller, network
from plait_kubernetes.mirror import PREFIXES, LeaderStore, Mirror
from plait_kubernetes.objects import KINDS, Cluster, Pod
from plait_kubernetes.sync.round import Round

_KINDS = {kind.__name__: kind for kind in KINDS}
_uids = count(1)


class World:
    """It is also the API server: `unseen` are objects that it has, and that no watch has delivered."""

    def __init__(self):
        self.store = WatchedStore()
        self.intent = Intent(self.store)
        self.objects, self.unseen, self.conditions = {}, [], {}
        self.mirror = None

    async def create(self):
        await network.create(self.intent, ["10.244.0.0/16,fd00:244::/64"], ["10.96.0.0/16,fd00:96::/112"])
        for number, host in enumerate(("h1", "h2")):
            await self.intent.hosts.create(host)
            mac = f"{HOST_MACS}:00:0{number}"
            await self.intent.ports.create(PortSpec(network="pods", name=f"host-{host}", host=host, mac=mac))
        self.apply(yaml.namespace("shop"))
        return self

    def apply(self, *documents):
        for each in map(parsed, documents):
            known = self.objects.get(each.ref[1:4])
            metadata = (
                each.metadata
                if known is None
                else msgspec.structs.replace(each.metadata, uid=known.metadata.uid)
            )
            self.objects[each.ref[1:4]] = msgspec.structs.replace(each, metadata=metadata)

    def delete(self, kind, name):
        namespace, _, name = name.rpartition("/")
        del self.objects[kind, namespace, name]

    async def start(self, document):
        """Apply a pod, and create its port as the CNI plugin does."""
        self.apply(document)
        pod = self.objects["Pod", document["metadata"]["namespace"], document["metadata"]["name"]]
        spec = PortSpec(network="pods", host=pod.spec.node_name, enabled=False, pod=pod.key)
        return await self.intent.ports.create(spec)

    async def sync(self):
        """Run the first round of a new leader, and return its refusals as text by object."""
        self.mirror = await self.read()
        intent = self.intent.on(LeaderStore(self.store, KeyAt("no rival", ABSENT), self.mirror))
        found = {
            kind.plural: tuple(each for each in self.objects.values() if type(each) is kind) for kind in KINDS
        }
        pods = next(each for each in self.mirror.all(Network) if each.name == "pods")
        round = Round(self, Cluster(**found), intent, self.mirror, pods)
        await controller.sync(round)
        return {str(each.subject): each.text for each in round.refusals}

    async def read(self):
        mirror = Mirror(self.store, "default", wake := asyncio.Event())
        tasks = [asyncio.create_task(mirror.follow(each)) for each in PREFIXES]
        while not mirror.is_complete:
            await wake.wait()
            wake.clear()
        for each in tasks:
            each.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        return mirror

    async def groups_of(self, port):
        ids = (await self.intent.ports.get(port)).groups
        return {(await self.intent.groups.get(each)).name for each in ids}

    async def list(self, kind, namespace):
        found = (each for each in (*self.objects.values(), *map(parsed, self.unseen)) if type(each) is kind)
        return {each.metadata.uid: each for each in found if each.metadata.namespace == namespace}, "1"

    async def set_condition(self, pod: Pod, type, message):
        self.conditions[pod.metadata.name] = message


def parsed(document):
    metadata = {"uid": f"uid-{next(_uids)}"} | document["metadata"]
    return msgspec.convert(document | {"metadata": metadata}, _KINDS[document["kind"]])


def allowed(mirror, traffic):
    """Return the (source, destination, protocol, port) between pods that the stored groups allow."""
    groups, rules = {each.id: each for each in mirror.all(Group)}, mirror.all(Rule)
    entries = [(each.group, ip_network(each.prefix)) for each in mirror.all(AddressEntry)]
    ports = {each.pod.rpartition("/")[0]: each for each in mirror.all(Port) if each.pod and each.enabled}

    def admitted(port, direction, other):
        address = ip_address(other.ips[0])
        sets = {group for group, prefix in entries if address in prefix}
        own = [each for each in rules if each.group in port.groups and each.direction is direction]
        if any(each.action is Action.DENY for each in own):
            return set()
        if all(getattr(groups[each], direction) is Action.ALLOW for each in port.groups):
            return set(traffic)
        return {
            (protocol, number)
            for rule in own
            if rule.address_group in sets
            or rule.remote_group in other.groups
            or not (rule.remote_set or rule.cidr)
            for protocol, number in traffic
            if rule.protocol in ("any", protocol.lower())
            and (not rule.ports or rule.ports[0] <= number <= rule.ports[1])
        }

    return {
        (source, destination, *each)
        for source, sender in ports.items()
        for destination, receiver in ports.items()
        if source != destination
        for each in admitted(sender, Direction.EGRESS, receiver)
        & admitted(receiver, Direction.INGRESS, sender)
    }
