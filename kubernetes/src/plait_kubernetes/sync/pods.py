"""The ports of pods: closed, moved to other groups, and opened.

Rule 1: changes that close come before those that open, so that no step allows more than the old or the new
policies do.
Rule 2: a new port is disabled and has no group. It is opened once the API server confirms the policies of its
namespace, and the hosts obey the address groups that have or had its addresses.
Rule 3: a port is closed if its pod is gone, or if any of its groups is refused.
Rule 4: a replaced group is deleted after the hosts have moved its ports. An agent keeps a port in its old
groups while it reads the new ones, and closes a port whose group is missing.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from itertools import product

import structlog

from plait.intent import NotFound, Taken, closing
from plait.intent.commit.transactions import in_flight
from plait.intent.policy.barriers import wait_for_entries, wait_for_members
from plait.model.entities import Port
from plait.model.networks.addresses import is_host_mac
from plait.model.security.policy import CLOSED, Group
from plait_kubernetes import names
from plait_kubernetes.objects import PARENT_MAC, NetworkPolicy, Pod
from plait_kubernetes.policies import Member, as_prefix, compile_policies
from plait_kubernetes.sync.groups import Groups
from plait_kubernetes.sync.round import Round

log = structlog.get_logger("plait.kubernetes")

CONFIRMED_WITHIN_S = 3.0
"""A host that takes longer is not awaited, because it would keep every pod of the cluster from starting."""


async def sync_pods(round: Round) -> None:
    """Raises Stale, StoreError, ApiFailed."""
    await _Pods(round).sync()


class _Pods:
    def __init__(self, round: Round) -> None:
        self._round, self._intent = round, round.intent
        namespaces = {each.metadata.name for each in round.cluster.namespaces}
        pods = {each.key: each for each in round.cluster.pods if each.metadata.namespace in namespaces}
        self._ports = [each for each in round.ports() if each.pod is not None]
        self._pods: Mapping[str, Pod] = {each.id: pods[each.pod] for each in self._ports if each.pod in pods}
        known = {each.name for each in round.mirror.all(Group)}
        self._of_hosts = {each.host: each.ips for each in round.ports() if is_host_mac(each.mac)}
        self._wanted = compile_policies(round.cluster, self._members(), known, dict(self._nodes()))
        self._groups = Groups(round, self._wanted)
        self._ours: set[str] = set()
        """The ids of the groups that the controller puts ports into. An operator may add others."""

    async def sync(self) -> None:
        self._round.refusals.extend(self._wanted.refusals)
        await self._groups.remove_entries()
        await self._groups.create()
        closed = (each for each in self._round.mirror.all(Group) if each.name == CLOSED)
        self._ours = {each.id for each in (*self._groups.own(), *closed)}
        await in_flight([each for each in self._ports if each.groups], self._regroup)
        await self._groups.add_entries()
        await self._rename()
        await self._open([each for each in self._ports if not each.groups and self._groups_of(each)])
        await self._wait_until_moved()
        await self._groups.tidy()

    def _nodes(self) -> Iterator[tuple[str, str]]:
        """Yield each address of a node that is a host, with the host's address in the pods' network."""
        hosts = {
            self._pods[each.id].spec.node_name: each.host
            for each in self._ports
            if each.id in self._pods and not each.parent
        }
        for node in (each for each in self._round.cluster.nodes if PARENT_MAC not in each.metadata.labels):
            name = node.metadata.name
            host = hosts.get(name, name if name in self._of_hosts else name.partition(".")[0])
            for own, inside in product(node.status.addresses, self._of_hosts.get(host, ())):
                with suppress(ValueError):  # It is a host name.
                    if ip_address(own.address).version == ip_address(inside).version:
                        yield own.address, inside

    def _members(self) -> list[Member]:
        parents = {each.parent for each in self._ports}
        of_machines = {each.id: each.ips for each in self._round.mirror.all(Port) if each.id in parents}
        return [
            Member(
                pod,
                port.id,
                port.ips,
                of_machines.get(port.parent, ()) if port.parent else self._of_hosts.get(port.host, ()),
            )
            for port in self._ports
            if (pod := self._pods.get(port.id)) is not None
        ]

    def _groups_of(self, port: Port) -> set[str] | None:
        """Return the ids of the groups that a port is to be in; None if it is to be closed."""
        if (specs := self._wanted.groups.get(port.id)) is None:
            return None
        namespace = self._groups.of_namespaces.get(self._pods[port.id].metadata.namespace)
        ids = [namespace, *map(self._groups.of_specs.get, specs)]
        return set(filter(None, ids)) | (set(closing.named_groups(port)) - self._ours) if all(ids) else None

    async def _regroup(self, port: Port) -> None:
        if (wanted := self._groups_of(port)) is not None:
            with self._round.refusing(self._pods[port.id].ref, effect="it is closed"), suppress(NotFound):
                if wanted != set(closing.named_groups(port)):
                    await self._intent.ports.set(port.id, groups=tuple(wanted))
                return
        if not any(each.name == CLOSED and each.id in port.groups for each in self._round.mirror.all(Group)):
            with suppress(NotFound):
                await closing.close(self._intent, port, restored=self._ours)

    async def _rename(self) -> None:
        """Give ports the plain names of their pods. An earlier pod's port may have the name for a while."""
        taken = {each.name for each in self._round.mirror.all(Port)}
        for port, pod in self._pods.items():
            if (name := names.of_pod(pod.metadata)) not in taken:
                taken.add(name)
                with suppress(Taken, NotFound):
                    await self._intent.ports.set(port, name=name)

    async def _open(self, ports: Sequence[Port]) -> None:
        namespaces = {each.id: self._pods[each.id].metadata.namespace for each in ports}
        current = {each for each in set(namespaces.values()) if await self._has_current_policies(each)}
        if not (ports := [each for each in ports if namespaces[each.id] in current]):
            return
        hosts = {each.id: each.host for each in self._ports}
        users = self._groups.users(hosts, [as_prefix(address) for each in ports for address in each.ips])
        store, project = self._intent.store, self._intent.project
        if late := await wait_for_entries(store, project, users, timeout_s=CONFIRMED_WITHIN_S):
            log.info("pods start without the confirmation of some hosts", hosts=sorted(late))

        async def enable(port: Port) -> None:
            with self._round.refusing(self._pods[port.id].ref, effect="it can't start"), suppress(NotFound):
                await self._intent.ports.set(port.id, groups=tuple(self._groups_of(port) or ()), enabled=True)

        await in_flight(ports, enable)

    async def _wait_until_moved(self) -> None:
        """Wait for the hosts of the ports that this round has taken out of a group which is to be deleted."""
        unneeded = self._ours - self._groups.needed()
        before = {each.id: unneeded.intersection(each.groups) for each in self._ports}
        moved = [each for each in self._round.ports() if before.get(each.id, set()).difference(each.groups)]
        if not moved:
            return
        # A pod is in its namespace's group before and after.
        places = {*self._groups.of_namespaces.values()} & {group for each in moved for group in each.groups}
        store, project = self._intent.store, self._intent.project
        if late := await wait_for_members(
            store, project, groups=sorted(places), ports=moved, timeout_s=CONFIRMED_WITHIN_S
        ):
            log.info("old groups are deleted without the confirmation of some hosts", hosts=sorted(late))

    async def _has_current_policies(self, namespace: str) -> bool:
        """Whether this round has the newest policies. Otherwise their watch begins another round."""
        newest, _ = await self._round.api.list(NetworkPolicy, namespace)
        known = (each for each in self._round.cluster.networkpolicies if each.metadata.namespace == namespace)
        return newest == {each.metadata.uid: each for each in known}
