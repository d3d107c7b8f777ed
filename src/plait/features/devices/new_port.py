"""The part of a commit that creates a port of a device."""

from collections.abc import Sequence

from msgspec.structs import replace

from plait.features.devices.records import address_claim
from plait.intent.commit.allocation import AddressSearches
from plait.intent.commit.transactions import Failed, born
from plait.intent.errors import Full, IntentError
from plait.intent.lookup.network_view import NetworkView, load
from plait.intent.ports.address_pairs import check_port
from plait.intent.ports.dns_names import NameCaseCheck, check_ports
from plait.intent.ports.draft import PortDraft, refuse_taken
from plait.intent.ports.port_spec import PortSpec, check_policy
from plait.intent.ports.ports import Ports
from plait.model.checks import Invalid
from plait.model.entities import DEVICE_LINK_PREFIX, Port
from plait.model.routing.topology import span
from plait.store.api import Compare, Write
from plait.store.kinds import records_of

Commit = tuple[list[Compare], list[Write]]


def check_network(view: NetworkView) -> None:
    """Raises Invalid or IntentError unless a device can join the network."""
    name = view.network.name
    if view.network.physical is not None:
        raise Invalid(
            f"network {name!r} is external, so a device would reach machines outside of Plait",
            "choose another network",
        )
    if not view.subnets:
        remedy = f"'plait subnet create PREFIX --network {name}' creates one"
        raise IntentError(f"network {name!r} has no subnet for the device's address", remedy)


class NewPort:
    """Learns from each attempt that has failed."""

    def __init__(self, ports: Ports, spec: PortSpec) -> None:
        self._ports, self._store, self._network = ports, ports.store, spec.network
        self._draft = PortDraft(spec, 0)
        self._searches, self._spelling = AddressSearches(ports.store), NameCaseCheck(ports.store)
        self._last: Port | None = None

    async def plan(
        self, failed: Failed, link: str, groups: Sequence[str], **fields: object
    ) -> tuple[Port, Commit]:
        """`link`: the id in the name of its veth. Raises IntentError, Invalid."""
        if (last := self._last) is not None:
            await refuse_taken(self._store, last, failed, chosen=last.ips, chosen_mac=True)
            await self._draft.learn(last, failed, self._searches)
        check_network(view := await load(self._store, self._ports.project, self._network))
        port = replace(await self._addressed(view), device=DEVICE_LINK_PREFIX + link, **fields)
        port, in_groups = await self._ports.in_groups(port, tuple(groups))
        self._last = port
        check_policy(port)
        await check_ports(self._store, view, [port])
        claims, writes = born(records_of(port))
        claims += (*await self._spelling.check([port], failed), *await check_port(self._store, view, port))
        claims += (view.unchanged, *in_groups)
        return port, (claims, [*writes, *self._searches.cursors(self._draft.searched)])

    async def _addressed(self, view: NetworkView) -> Port:
        """Return the port, with addresses that no client of any project has. Raises Full, Invalid."""
        await self._searches.begin(view.subnets)
        claims = (await self._store.snapshot(address_claim.prefix())).items
        of_devices = (key.removeprefix(address_claim.prefix()) for key in claims)
        taken = [
            one for one in of_devices if any(span(each.prefix).covers(span(one)) for each in view.subnets)
        ]
        try:
            return await self._draft.port(
                view, self._searches, {}, [*taken, *(pair.prefix for _, pair in view.pairs)]
            )
        except Full as error:
            name = view.network.name
            problem = f"network {name!r} has no address that is free, and that no other device has"
            raise Full(problem, error.way_out) from None
