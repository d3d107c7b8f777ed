"""The network of pods: its subnets for pods and for ClusterIPs, and a router with egress by each host."""

from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address
from itertools import count

from plait.intent import Intent, IntentError, InUse, NotFound, Taken, egress
from plait.intent.errors import some
from plait.intent.lookup.listing import routers_on
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.entities import Ipv6Mode, Network, Problem, ProblemReport
from plait.model.networks.addresses import CLUSTER_IPS, PODS_NETWORK
from plait.model.routing.topology import span
from plait.store import keys
from plait.store.api import Delete, Put
from plait_kubernetes import names

NETWORK, ROUTER = PODS_NETWORK, "kubernetes"
IPAM = CLUSTER_IPS
"""Marks the subnets of ClusterIPs, from which Plait chooses no address itself."""
DEFAULT_PODS, DEFAULT_SERVICES = ("10.244.0.0/16",), "10.96.0.0/12"
_GATEWAYS = {4: "198.19.80.2", 6: "fd70:6c61:6974:1::2"}
"""The router's first addresses for those subnets lie outside, because Kubernetes may assign any inside."""


def reporter(project: str) -> str:
    """Return the name of a project's election, and of its controllers' reports."""
    return f"kubernetes/{project}/controller"


async def create(intent: Intent, pods: Sequence[str], services: Sequence[str]) -> Network:
    """Create the missing parts; without `services`, the controller adds their range (`sync/ranges.py`).

    Several nodes may call this at once. Raises IntentError, Invalid.
    """
    pods, services = _canonical(pods, "--pods"), _canonical(services, "--services")
    for one in pods or DEFAULT_PODS:
        for other in services:
            if checks.prefix(one).overlaps(checks.prefix(other)):
                raise Invalid(f"the pods' {one} overlaps the Services' {other}: choose other --pods")
    with suppress(Taken):
        await intent.networks.create(NETWORK, subnets=pods or DEFAULT_PODS)
    network = await intent.networks.get(NETWORK)
    subnets = await intent.subnets.list(NETWORK)
    has_pods = {each.prefix for each in subnets if each.ipam is None}
    has_services = {each.prefix for each in subnets if each.ipam == IPAM}
    if pods and set(pods) != has_pods:
        raise _differs("--pods", has_pods)
    if services and not (has_services <= set(services) or has_services >= set(services)):
        raise _differs("--services", has_services)
    for prefix in set(services) - has_services:
        await add_range(intent, prefix)
    await connect(intent, network)
    await expect_controller(intent)
    return network


async def range_warning(intent: Intent) -> str | None:
    """Return a warning if the Services' range is still unknown, and the pods overlap kubeadm's default."""
    subnets = await intent.subnets.list(NETWORK)
    clash = next(
        (each.prefix for each in subnets if span(each.prefix).overlaps(span(DEFAULT_SERVICES))), None
    )
    if clash is None or any(each.ipam == IPAM for each in subnets):
        return None
    return (
        f"the pods' {clash} overlaps {DEFAULT_SERVICES}, which is kubeadm's default range of Services: "
        "unless your API server has another range, run 'plait-kubernetes node --undo' and "
        "'plait-kubernetes remove', and choose other --pods"
    )


async def expect_controller(intent: Intent) -> None:
    """Have `plait status` report it whenever no controller is elected."""
    text = (
        "no controller reaches both this store and the API server, so new pods and all changes wait: "
        "run 'plait-kubernetes manifests | kubectl apply -f -', or see the log of its pods"
    )
    problem = Problem(kind="kubernetes", name="controller", project=intent.project, text=text)
    work = reporter(intent.project)
    report = ProblemReport(reporter="kubernetes", problems=(problem,), unless_elected=work)
    await intent.store.commit((), [Put(keys.problems(work), encode(report))])


async def remove(intent: Intent) -> None:
    """Remove the network with its services, and the controller's groups. Raises InUse."""
    work = reporter(intent.project)
    if (await intent.store.get([keys.elected(work)])).items:
        raise InUse("a controller runs", "run 'plait-kubernetes manifests | kubectl delete -f -' first")
    with suppress(NotFound):
        if ports := await intent.ports.list(network=NETWORK):
            raise InUse(
                f"network {NETWORK!r} has {some('port', [each.name for each in ports])}",
                "delete the pods, and run 'plait-kubernetes node --undo' on each node",
            )
        for service in await intent.services.list(network=NETWORK):
            await intent.services.delete(service.id, cascade=True)
        network = await intent.networks.get(NETWORK)
        for router in await routers_on(intent.store, network.id):
            await egress.disconnect(intent, network, router)
            if router.name == ROUTER:
                with suppress(InUse):  # It has other networks.
                    await intent.routers.delete(router.id)
        await intent.networks.delete(NETWORK, cascade=True)
    # Rules of policies may refer to the groups of namespaces, which have no title.
    for group in sorted(await intent.groups.list(), key=lambda each: not each.title):
        if group.name.startswith(names.OWN):
            await intent.groups.delete(group.id)
    for addresses in await intent.address_groups.list():
        if addresses.name.startswith(names.OWN):
            await intent.address_groups.delete(addresses.id)
    await intent.store.commit((), [Delete(keys.problems(work))])


def _canonical(texts: Sequence[str], option: str) -> list[str]:
    """Return prefixes, which may be separated by commas as kubeadm's are. Raises Invalid."""
    prefixes = [checks.prefix(each.strip()) for text in texts for each in text.split(",")]
    if len({each.version for each in prefixes}) < len(prefixes):
        raise Invalid(f"{option} {','.join(texts)} has two prefixes of one IP version: name one of each")
    return list(map(str, prefixes))


def _differs(option: str, existing: set[str]) -> IntentError:
    return IntentError(
        f"network {NETWORK!r} has {option} {','.join(sorted(existing))} already",
        f"leave out {option}, or run 'plait-kubernetes remove' first",
    )


async def add_range(intent: Intent, prefix: str) -> None:
    """Add a subnet of ClusterIPs. Raises IntentError, Invalid."""
    first = ip_address(_GATEWAYS[checks.prefix(prefix).version])
    taken = {subnet.gateway for subnet in await intent.subnets.list(NETWORK)}
    gateway = next(address for step in count() if (address := str(first + step)) not in taken)
    try:
        await intent.subnets.create(
            NETWORK, prefix, gateway=gateway, ipam=IPAM, dhcp=False, ipv6_mode=Ipv6Mode.OFF
        )
    except Taken:
        if not any((each.prefix, each.ipam) == (prefix, IPAM) for each in await intent.subnets.list(NETWORK)):
            raise


async def connect(intent: Intent, network: Network) -> None:
    """Put a router on all subnets. One that the operator has put there stays, and so does its gateway."""
    if routers := await routers_on(intent.store, network.id):
        router = routers[0]
    else:
        with suppress(Taken):
            await intent.routers.create(ROUTER)
        router = await intent.routers.get(ROUTER)
    uplink = None if router.gateway is not None else (await egress.enable_host_uplink(intent.store)).id
    await egress.connect(intent, network, router=router.id, external=uplink)
