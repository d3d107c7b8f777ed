"""The load balancers at a swarm's virtual addresses: one for each service in each of its networks.

They are a function of the catalogs. The tasks' hosts add the backends (`frontends/engines/backends.py`).
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress

from msgspec.structs import replace

from plait.docker.swarm.catalog import ServiceEnd, decode_catalogs
from plait.frontends.engines.serving import virtual_name
from plait.intent import Intent, IntentError, NotFound
from plait.intent.cluster.docker import docked_networks
from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_change
from plait.intent.lookup import names
from plait.intent.lookup.network_view import load, touched
from plait.intent.ports.draft import subnet_around
from plait.intent.services.service_spec import ServiceSpec
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import FixedAddress
from plait.model.services import Orchestration, Service
from plait.store import keys


async def follow_catalogs(intent: Intent, network: str) -> dict[str, IntentError | Invalid]:
    """Give a network (an id) the services of its swarm, and return the refusals by the services' names.

    Raises NotFound, StoreError.
    """
    # The catalogs are read second, so they have each service that another manager has just created.
    present = {service.name: service for service in await intent.services.list(network=network)}
    if (wanted := await _wanted_services(intent, network)) is None:
        return {}
    refusals: dict[str, IntentError | Invalid] = {}

    @contextmanager
    def noted(name: str) -> Iterator[None]:
        try:
            with suppress(NotFound):  # Another manager has deleted it.
                yield
        except (IntentError, Invalid) as error:
            refusals[name] = error

    # Addresses are freed first, because services may have exchanged theirs.
    owners = {end.address: name for name, end in wanted.items()}
    for name, service in list(present.items()):
        with noted(name):
            if name not in wanted and service.has_all_ports:
                if (renamed := _new_name(service, owners)) and renamed not in present:
                    present[renamed] = await intent.services.set(service.id, name=renamed)
                    continue
                await intent.services.delete(service.id, cascade=True)
            elif name in wanted and any(owners.get(address, name) != name for address in service.ips):
                await _update(intent, service.id, replace(wanted[name], address=""))
    for name, end in wanted.items():
        with noted(name):
            if not end.address:
                continue
            if name not in present:
                await _create(intent, network, name, end)
            elif not _is_as_wanted(present[name], end):
                await _update(intent, present[name].id, end)
    return refusals


def _new_name(service: Service, owners: Mapping[str, str]) -> str:
    """Return a service's name after its network was renamed; "" if its address is not its own any more."""
    name = owners.get(service.ips[0], "") if service.ips else ""
    return name if name.partition(".")[0] == service.name.partition(".")[0] else ""


async def _wanted_services(intent: Intent, network: str) -> dict[str, ServiceEnd] | None:
    """Return None while a node has the network and no catalog does, because the store may have lost that."""
    view = await load(intent.store, intent.project, network)
    dockers = {docker.id for docker in await docked_networks(intent.store, network) if docker.is_of_swarm}
    items = (await intent.store.snapshot(keys.SWARM_CATALOGS)).items
    catalogs = decode_catalogs(item.value for item in items.values()).values()
    if dockers and all(dockers.isdisjoint(catalog.networks) for catalog in catalogs):
        return None
    wanted = {}
    for catalog in catalogs:
        for service in catalog.services.values():
            for id, end in service.ends.items():
                if id in dockers and not service.is_round_robin:
                    # A service of a label or of an operator keeps its name, because it may map its ports.
                    free = tuple(name for name in end.names if name not in view.services)
                    wanted[virtual_name(service.name, view.network.name)] = replace(end, names=free)
    return wanted


def _is_as_wanted(service: Service, end: ServiceEnd) -> bool:
    return service.has_all_ports and service.ips == (end.address,) and service.shared_names == end.names


async def _create(intent: Intent, network: str, name: str, end: ServiceEnd) -> None:
    spec = ServiceSpec(
        name=name,
        network=network,
        ports=(),
        addresses=(end.address,),
        is_declared=True,
        orchestration=Orchestration(),
        has_all_ports=True,
        shared_names=end.names,
    )
    try:
        await intent.services.create(spec)
    except IntentError:
        # Another manager may have been faster.
        if all(service.name != name for service in await intent.services.list(network=network)):
            raise


async def _update(intent: Intent, id: str, end: ServiceEnd) -> None:
    """Change a service in place, so that its backends, published ports and HTTP routes stay."""

    async def make(failed: Failed) -> Plan[Service]:
        before, revision = await names.resolve(intent.store, Service, intent.project, id)
        view = await load(intent.store, intent.project, before.network)
        after = replace(
            before, addresses=(), shared_names=end.names, has_all_ports=True, orchestration=Orchestration()
        )
        if end.address:
            subnet = subnet_around(checks.ip(end.address), view).id
            after = replace(after, addresses=(FixedAddress(subnet=subnet, address=end.address),))
            if end.address not in before.ips:
                claim = keys.address(subnet, end.address)
                await names.refuse_claimed(intent.store, claim, f"address {end.address}")
        return plan_change(before, after, revision, view.unchanged, writes=[touched(view.network)])

    await carry_out(intent.store, make, f"service {id}")
