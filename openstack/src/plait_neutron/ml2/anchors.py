"""Ports that bring a network's VLAN to the hosts that need it without having a bound port there.

The switches' driver learns of a host only by a binding (`kinds/racks.py`). But a router sends into a network
from the sender's host and from its gateway hosts, and a trunk's subports have no binding of their own. Each
such host gets an anchor: a bound port without an address, which Plait's store never has.
"""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Mapping
from contextlib import aclosing, suppress
from typing import NamedTuple

from neutron.db.models.l3 import RouterRoute
from neutron.db.models_v2 import Port
from neutron.plugins.ml2.models import PortBinding, PortBindingLevel
from neutron.services.trunk.models import SubPort, Trunk
from neutron_lib import constants, exceptions
from neutron_lib.api.definitions import portbindings
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import directory, utils

from plait.intent import Intent
from plait.runtime.tasks import wait_at_most
from plait.store import keys
from plait.store.follow import follow
from plait_neutron import sync
from plait_neutron.kinds import racks
from plait_neutron.sync.neutron import Neutron

REBIND_S = 30.0
_PAUSE_S = 1.0
"""Between two passes, so that a burst of ports costs few of them."""


class Place(NamedTuple):
    """A network at a host."""

    network: str
    host: str


async def keep_anchors(plait: Intent, neutron: Neutron) -> None:
    """Reconcile the anchors after each change of ports or routers, and retry failed ones. Never returns."""
    has_changed = asyncio.Event()

    async def notice(prefix: str) -> None:
        async with aclosing(follow(plait.store, prefix)) as events:
            async for _ in events:
                has_changed.set()

    clock, rebind_at = asyncio.get_running_loop().time, 0.0
    async with asyncio.TaskGroup() as group:
        for prefix in (keys.BOUND, keys.ROUTERS):
            group.create_task(notice(prefix))
        while True:
            await wait_at_most(has_changed, REBIND_S)
            has_changed.clear()
            if rebinds := clock() >= rebind_at:
                rebind_at = clock() + REBIND_S
            await neutron.call(reconcile, rebinds=rebinds)
            await asyncio.sleep(_PAUSE_S)


def reconcile(context: Context, *, rebinds: bool = True) -> None:
    """Create and delete anchors. With `rebinds`, bind those again that no driver has bound."""
    core, missing = directory.get_plugin(), _wanted(context)
    with db_api.CONTEXT_READER.using(context):
        anchors = (
            context.session.query(Port.id, Port.network_id, PortBinding.host, PortBinding.vif_type)
            .filter_by(**racks.ANCHOR)
            .join(PortBinding, PortBinding.port_id == Port.id)
            .all()
        )
    unbound = (portbindings.VIF_TYPE_BINDING_FAILED, portbindings.VIF_TYPE_UNBOUND)
    for id, network, host, vif_type in anchors:
        with suppress(exceptions.NotFound):
            if (network, host) not in missing:
                core.delete_port(context, id)
            elif rebinds and vif_type in unbound:
                core.update_port(context, id, {"port": {portbindings.HOST_ID: host}})
        missing.discard(Place(network, host))
    for network, host in sorted(missing):
        port = {"network_id": network, "project_id": "", "fixed_ips": [], portbindings.HOST_ID: host}
        with suppress(exceptions.NotFound):
            utils.create_port(core, context, {"port": port | racks.ANCHOR})


def _wanted(context: Context) -> set[Place]:
    with db_api.CONTEXT_READER.using(context):
        states = racks.read(context)
        if not (in_racks := {id for id, state in states.items() if state.segments}):
            return set()
        query = context.session.query
        bound = racks.bindings(context, Port.network_id, PortBindingLevel.host).filter(racks.IS_PLUGGED).all()
        subports = (
            query(Port.network_id, PortBinding.host)
            .join(SubPort, SubPort.port_id == Port.id)
            .join(Trunk, Trunk.id == SubPort.trunk_id)
            .join(PortBinding, PortBinding.port_id == Trunk.port_id)
            .filter(racks.IS_PLUGGED, PortBinding.host != "")
            .all()
        )
        is_interface = Port.device_owner.in_(constants.ROUTER_INTERFACE_OWNERS)
        interfaces = query(Port.device_id, Port.network_id).filter(is_interface).all()
        with_routes = {id for (id,) in query(RouterRoute.router_id)}
    rebinding = [(id, host) for id, state in states.items() for host in state.rebinding]
    hosts = _grouped([*bound, *subports, *rebinding])
    in_racks &= set(hosts)  # Anchors alone keep no network in racks.
    wanted = {Place(network, host) for network, host in subports if network in in_racks}
    networks, routers = _grouped(interfaces), _grouped([(on, router) for router, on in interfaces])
    targets = {
        id: found for id in networks if (found := _reached(id, networks, routers, with_routes) & in_racks)
    }
    kind = sync.worker.kinds.get("router")
    for router in kind.read(context, targets) if kind and targets else ():
        for target in targets[router["id"]]:
            senders = (hosts[network] for network in networks[router["id"]] - {target})
            for group in (*senders, *router["gateway_hosts"].values()):
                wanted.update(Place(target, host) for host in group)
    return wanted


def _reached(
    router: str,
    networks: Mapping[str, set[str]],
    routers: Mapping[str, set[str]],
    with_routes: Collection[str],
) -> set[str]:
    """Return a router's networks, and those of the routers that its static routes may lead to."""
    seen, waiting = {router}, [router]
    while waiting:
        if (current := waiting.pop()) in with_routes:
            beside = {other for network in networks[current] for other in routers[network]}
            waiting += beside - seen
            seen |= beside
    return {network for id in seen for network in networks[id]}


def _grouped(pairs: Collection[tuple[str, str]]) -> defaultdict[str, set[str]]:
    groups: defaultdict[str, set[str]] = defaultdict(set)
    for key, value in pairs:
        groups[key].add(value)
    return groups
