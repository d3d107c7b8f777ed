"""The ports of pods whose node is a virtual machine on Plait: subports of the machine's own port.

Such a node has no agent and no access to the store. So the controller creates the port, and writes its
settings into a condition of the pod once it is open and up. The node's CNI plugin waits for that condition.
"""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from zlib import crc32

import msgspec

from plait.intent import IntentError, NotFound, PortSpec
from plait.intent.commit.transactions import in_flight
from plait.model import checks
from plait.model.entities import Port, Subnet
from plait.model.networks.segments import MAX_VLAN
from plait_kubernetes import names
from plait_kubernetes.api import ApiFailed
from plait_kubernetes.objects import PARENT_MAC, SUBPORT, Pod, Refusal, Subport
from plait_kubernetes.sync.round import Round

_UP_WITHIN_S = 3.0


async def create_subports(round: Round) -> None:
    """Give each pod of such a node a disabled subport, and delete those of finished pods."""
    macs = {each.metadata.name: each.metadata.labels.get(PARENT_MAC) for each in round.cluster.nodes}
    pods = {each.key: each for each in round.cluster.pods if each.status.phase not in ("Succeeded", "Failed")}
    subports = {each.pod: each for each in round.ports() if each.pod and each.parent}
    await round.intent.ports.delete_all([port for key, port in subports.items() if key not in pods])
    for key, pod in pods.items():
        mac = macs.get(pod.spec.node_name)
        if mac is None or pod.spec.host_network:
            continue
        if any(port.host_port for each in pod.spec.containers for port in each.ports):
            text = "a node that is a virtual machine serves no hostPort: send its clients to a Service"
            round.refusals.append(Refusal(pod.ref, text, is_warning=True))
        if key not in subports:
            with round.refusing(pod.ref, effect="it has no subport"):
                await _create(round, pod, mac)


async def _create(round: Round, pod: Pod, mac: str) -> None:
    ports = round.mirror.all(Port)
    parents = [each for each in ports if each.mac == mac.replace("-", ":") and each.parent is None]
    if len(parents) != 1:
        raise IntentError(
            f"{len(parents)} ports of project {round.intent.project!r} have its node's MAC {mac}",
            "give 'plait-kubernetes node --subports' the interface of the machine's port",
        )
    taken = {each.vlan for each in ports if each.parent == parents[0].id}
    # The lowest free tag may still be on the interface of a pod that was deleted by force.
    first = crc32(pod.key.encode())
    tags = ((first + step) % MAX_VLAN + 1 for step in range(MAX_VLAN))
    await round.intent.ports.create(
        PortSpec(
            name=names.digested(pod.metadata.name, pod.key.encode()),
            network=round.network.id,
            parent=parents[0].id,
            vlan=next((each for each in tags if each not in taken), 1),
            enabled=False,
            pod=pod.key,
        )
    )


async def announce_subports(round: Round) -> None:
    """Write the conditions of the pods whose subports are open."""
    pods = {each.key: each for each in round.cluster.pods}
    waiting = defaultdict[str, list[tuple[Port, Pod]]](list)
    for port in round.ports():
        pod = pods.get(port.pod or "")
        if (
            port.parent
            and port.enabled
            and pod is not None
            and port.mac not in (pod.condition(SUBPORT) or "")
        ):
            waiting[port.parent].append((port, pod))
    # A machine that is switched off costs one wait, and not one for each of its pods.
    await in_flight(waiting.values(), partial(_announce, round))


async def _announce(round: Round, of_parent: Sequence[tuple[Port, Pod]]) -> None:
    with round.refusing(*(pod.ref for _, pod in of_parent), effect="it can't start"), suppress(NotFound):
        statuses = await round.intent.ports.wait_all_up(
            [port for port, _ in of_parent], timeout_s=_UP_WITHIN_S
        )
        for (port, pod), status in zip(of_parent, statuses, strict=True):
            settings = msgspec.json.encode(_settings(round, port, status.mtu_bytes)).decode()
            try:
                await round.api.set_condition(pod, SUBPORT, settings)
            except ApiFailed as error:
                round.refusals.append(Refusal(pod.ref, f"its subport can't be announced: {error}"))


def _settings(round: Round, port: Port, mtu_bytes: int | None) -> Subport:
    subnets = {each.id: each for each in round.mirror.all(Subnet)}
    own = [(each.address, subnets[each.subnet]) for each in port.addresses]
    return Subport(
        vlan=port.vlan or 0,
        mac=port.mac,
        mtu_bytes=mtu_bytes,
        gateways={
            f"{address}/{checks.prefix(subnet.prefix).prefixlen}": subnet.gateway for address, subnet in own
        },
    )
