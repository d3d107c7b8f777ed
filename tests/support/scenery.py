"""A cluster that exists only in the store, with the records that its agents would write.

Tests and benchmarks of the web UI need more hosts than a lab can run.
"""

import random
from collections.abc import Sequence

from plait.intent import Intent, PortSpec
from plait.intent.commit.transactions import born
from plait.intent.services.service_spec import ServiceSpec
from plait.model.codec import encode
from plait.model.entities import FixedAddress, Health, LiveHost, Port, PortState, PortStatus
from plait.model.routing.external import HostSnatAddresses
from plait.model.security.policy import Action, Direction, Protocol
from plait.model.services import ServicePort
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS, Delete, Put, Store
from plait.store.kinds import records_of

PROJECTS = {"shop": ("web", "app", "db", "mail"), "analytics": ("jobs", "lake", "cache"), "ci": ("runners",)}
"""Networks by project. Network N has a security group N, and the ports N-1, N-2 and so on."""


async def build(store: Store, *, hosts: int, endpoints: int) -> list[Port]:
    """Fill an empty store with at least 16 endpoints, which are all up; return their ports."""
    for number in range(1, hosts + 1):
        await Intent(store).hosts.create(f"h{number}", labels={"rack": f"rack-{(number + 9) // 10}"})
        await start_host(store, number)
    await Intent(store).networks.create("office", physical="office")
    outside = await Intent(store).subnets.create("office", "203.0.113.0/24")
    chance, ports = random.Random(1), list[Port]()
    networks = [name for names in PROJECTS.values() for name in names]
    for project, names in PROJECTS.items():
        intent = Intent(store, project=project)
        await intent.routers.create("edge")
        for name in names:
            index = networks.index(name)
            await intent.networks.create(name)
            subnet = await intent.subnets.create(name, f"10.{index + 1}.0.0/16")
            await intent.interfaces.add("edge", subnet.id)
            await intent.groups.create(name)
            places = [chance.randint(1, hosts) for _ in range(index, endpoints, len(networks))]
            specs = [
                PortSpec(name=f"{name}-{number}", network=name, host=f"h{place}", groups=(name,))
                for number, place in enumerate(places, 1)
            ]
            ports += await intent.ports.create_many(specs)
    address = FixedAddress(outside.id, "203.0.113.2")
    way_out = HostSnatAddresses(
        host=str(ports[0].host), network=outside.network, mac="02:00:00:00:00:02", addresses=(address,)
    )
    await store.commit(*born(records_of(way_out)))
    await _open_shop(Intent(store, project="shop"))
    await report(store, ports, PortState.UP)
    return ports


async def _open_shop(shop: Intent) -> None:
    """Let the outside reach web, web reach app by a service, and app reach db."""
    await shop.gateways.set("edge", "default/office")
    await shop.floating.create("default/office", address="203.0.113.80", port="web-1")
    for group, name, action, port, client in (
        ("web", "https", Action.ALLOW, 443, None),
        ("app", "http", Action.ALLOW, 8080, "web"),
        ("db", "sql", Action.ALLOW, 5432, "app"),
        ("db", "no-ssh", Action.DENY, 22, None),
    ):
        await shop.rules.add(
            group,
            Direction.INGRESS,
            name=name,
            action=action,
            protocol=Protocol.TCP,
            ports=(port, port),
            remote_group=client,
        )
    http = ServicePort(Protocol.TCP, 80, 8080)
    await shop.services.create(ServiceSpec(name="orders", network="app", ports=(http,)))
    for backend in ("app-1", "app-2"):
        await shop.backends.add("orders", backend)


async def start_host(store: Store, number: int, *, switch: str = "ok") -> None:
    """Write the records of a running agent, with the health of its `switch`."""
    name = f"h{number}"
    vtep = f"198.18.{number // 256}.{number % 256}"
    live = LiveHost(name=name, vtep=vtep, uplinks=("office",))
    health = Health(host=name, components=(("switch", switch),))
    await store.commit((), [Put(keys.host(name), encode(live)), Put(keys.health(name), encode(health))])


async def stop_host(store: Store, number: int) -> None:
    """Remove the records that end with an agent's lease."""
    await store.commit((), [Delete(keys.host(f"h{number}")), Delete(keys.health(f"h{number}"))])


async def report(store: Store, ports: Sequence[Port], state: PortState, reason: str = "") -> None:
    """Write the status of ports."""
    statuses = [
        PortStatus(port=port.id, host=port.host, state=state, reason=reason, sequence=port.sequence)
        for port in ports
        if port.host is not None
    ]
    writes = [Put(keys.status(status.host, status.port), encode(status)) for status in statuses]
    for start in range(0, len(writes), MAX_COMMIT_OPS):
        await store.commit((), writes[start : start + MAX_COMMIT_OPS])
