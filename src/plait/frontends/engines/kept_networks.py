"""A network that has outlasted its last Docker network, because an operator has built on it.

Rule 1: the next Docker network's options replace those of the former one. The operator's settings stay.
Rule 2: an option that can't apply is refused before anything changes, with the command that deletes it.
Rule 3: `internal` always applies. The network's own router keeps its peerings for a later return.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TypeVar

from msgspec import UNSET, UnsetType

from plait.frontends.engines.options import NetworkOptions
from plait.intent import Intent, IntentError, NotFound
from plait.intent.lookup.additions import own_router, routers_of
from plait.intent.lookup.physical_networks import load_external
from plait.intent.networks.detaching import take_off
from plait.intent.networks.qos import QosChange, QosTarget
from plait.model import checks
from plait.model.entities import DEFAULT_PROJECT, EngineSettings, Network, Subnet, Transport
from plait.model.networks import addresses

T = TypeVar("T")
_SETTINGS = ("domain", "dscp", "egress", "ingress", "mtu_bytes", "transport")


def given_by(options: NetworkOptions) -> EngineSettings | None:
    """Return the options that a command could also have set, and that no Docker network records."""
    named = tuple(name for name in _SETTINGS if getattr(options, name) is not None)
    return EngineSettings(options=named) if named else None


async def resume(
    intent: Intent,
    network: Network,
    options: NetworkOptions,
    *,
    gateways: Mapping[str, str],
    versions: set[int],
    is_internal: bool,
) -> Network:
    """Apply the rules, but for new subnets and routers. `gateways`: by the prefixes of the files."""
    former = network.of_engine or EngineSettings()
    subnets, states = await intent.subnets.list(network.id), await routers_of(intent.store, network)
    named = options.router and (await intent.routers.get(options.router)).id
    external = options.external and (await load_external(intent.store, intent.project, options.external))
    for group in options.groups:
        await intent.groups.get(group)
    conflicts = list(_conflicts(subnets, gateways, versions))
    if options.vni not in (None, network.vni):
        conflicts.append(f"its VNI is {network.vni}")
    stays_internal = network.is_internal and "internal" not in former.options
    if stays_internal and (named or external):
        conflicts.append("a command has made it internal")
    own = next((state for state in states if state.router.name == own_router(network)), None)
    if named and own and (own.asked or own.router.routes):
        conflicts.append("its own router has a peering or a route")
    if conflicts:
        project = "" if network.project == DEFAULT_PROJECT else f" --project {network.project}"
        raise IntentError(
            f"network {network.name!r} has stayed for its own settings, and {', and '.join(conflicts)}",
            f"take the change back, or run 'plait network delete {network.name} --force{project}'",
        )

    for state in states:
        is_dropped = state.router.id in former.routers or (named and state is own)
        if is_internal or (is_dropped and state.router.id != named):
            await take_off(intent.routers, network, state)
    gateway = own and own.router.gateway
    if (
        own
        and gateway
        and (gateway.network != external.network.id if external else "external" in former.options)
    ):
        with suppress(NotFound):
            await intent.gateways.unset(own.router.id)

    def value(name: str, given: T | None, default: T) -> T | UnsetType:
        return given if given is not None else default if name in former.options else UNSET

    limits = QosChange(
        ingress=value("ingress", options.ingress, None),
        egress=value("egress", options.egress, None),
        dscp=value("dscp", options.dscp, None),
    )
    if limits.of(network.qos) != network.qos:
        await intent.limits.set(QosTarget.NETWORK, network.id, limits)
    for subnet in subnets:
        if (domain := value("domain", options.domain, None)) not in (UNSET, subnet.domain):
            await intent.subnets.set(subnet.id, domain=domain)
    return await intent.networks.set(
        network.id,
        mtu_bytes=value("mtu_bytes", options.mtu_bytes, None),
        transport=options.transport or (Transport.VXLAN if "transport" in former.options else UNSET),
        reaches_metadata=bool(options.metadata),
        is_internal=is_internal or stays_internal,
    )


def _conflicts(subnets: Sequence[Subnet], gateways: Mapping[str, str], versions: set[int]) -> Iterator[str]:
    for version in (4, 6):
        has = {subnet.prefix for subnet in subnets if subnet.version == version}
        named = {prefix for prefix in gateways if checks.prefix(prefix).version == version}
        if has and (version not in versions or not named <= has):
            yield f"it has the subnet {', '.join(sorted(has))}"
    for subnet in subnets:
        usual = addresses.default_gateway(checks.prefix(subnet.prefix))
        if subnet.prefix in gateways and (gateways[subnet.prefix] or usual) != subnet.gateway:
            yield f"its gateway is {subnet.gateway}"
