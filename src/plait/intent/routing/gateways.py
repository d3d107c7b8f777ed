"""Routers' gateways: egress to an external network. A gateway is stored in its router's record."""

from collections.abc import Iterable, Sequence

import msgspec

from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_change
from plait.intent.errors import NotFound, Taken
from plait.intent.external.outside_addresses import AddressChoice
from plait.intent.lookup import names
from plait.intent.lookup.known_hosts import known_hosts, refuse_confined
from plait.intent.lookup.physical_networks import load_external, refuse_host_uplink
from plait.intent.lookup.router_checks import PlannedRouters, RouterState, read_planned
from plait.intent.objects import InProject
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import FixedAddress
from plait.model.networks.addresses import mac_of
from plait.model.routing.external import RouterGateway, V6Egress
from plait.model.routing.host_uplink import is_host_uplink, version_of
from plait.model.routing.routers import Router
from plait.store import keys
from plait.store.api import Store

MAX_HOSTS = 16
"""Gateway hosts of one router."""


class Gateways(InProject):
    """The gateways of the routers of one project."""

    async def set(
        self,
        router: str,
        network: str,
        *,
        snat: bool = True,
        v6: V6Egress | None = None,
        hosts: Sequence[str] = (),
        addresses: Sequence[str] = (),
        mac: str | None = None,
        may_change: bool = False,
    ) -> Router:
        """Give the router a default route to an external network (name, PROJECT/NAME or id).

        `v6`: how IPv6 leaves [as it is, but unique local addresses translated].
        Without `hosts` every host does the egress of its own endpoints. With them, the first living host
        does, and the router has its own external addresses (`addresses`, or one of each family) and MAC
        (`mac`, or a free one). `may_change`: a gateway to the same network is changed in one commit, and
        keeps the addresses and the MAC that are not given. Raises NotFound (router, network, host), Taken (it
        has a gateway already), Clash (the same addresses inside), Full (no address is left), IntentError (not
        external), Invalid.
        """
        _check_hosts(hosts)
        if not hosts and (addresses or mac is not None):
            raise Invalid("only a router with gateway hosts has its own external address", "name the hosts")
        given = None if mac is None else checks.mac(mac)
        of, _ = await self._resolve(Router, router)
        choices = _choices(self.store, addresses)
        attempt = 0
        last: Router | None = None

        async def make(failed: Failed) -> Plan[Router]:
            nonlocal attempt, last
            planned = PlannedRouters(self.store)
            state = await planned.router(of.id)
            view = await load_external(self.store, self.project, network)
            before = state.router.gateway
            if before is not None and not (may_change and before.network == view.network.id):
                await self._refuse_second(state.router, before)
            if hosts or not snat or v6 is V6Egress.ROUTED:
                way_out = "leave out --via-host, --no-snat and --v6 routed"
                refuse_host_uplink(view.network, "a router or untranslated packets", way_out)
            if last is not None and last.gateway is not None and last.gateway.mac is not None:
                attempt += keys.mac(view.network.id, last.gateway.mac) in failed
                if given is not None and attempt:
                    raise Taken(f"MAC {given} is taken in network {view.network.name!r}", "choose another")
            own: list[FixedAddress] = []
            for version, choice in choices.items() if hosts else ():
                if (kept := _kept(before, version, addresses)) is not None:
                    own.append(kept)
                elif any(subnet.version == version for subnet in view.subnets):
                    own.append(await choice.address(view, failed))
            if hosts and not own:
                raise NotFound(
                    f"network {view.network.name!r} has no subnet that router {of.name!r} could have an "
                    "address of",
                    f"'plait subnet create PREFIX --network {view.network.name}' creates one",
                )
            own_mac = (before and before.mac) or mac_of(f"{of.id}/gateway", attempt)
            gateway = RouterGateway(
                network=view.network.id,
                snat=snat,
                v6=v6 or (V6Egress.NAT66 if is_host_uplink(view.network) else V6Egress.ROUTED),
                v6_local=V6Egress.NAT66 if v6 is None else None,
                hosts=tuple(hosts),
                addresses=tuple(own),
                mac=(given or own_mac) if hosts else None,
            )
            known = await known_hosts(self.store, hosts)
            await refuse_confined(self.store, hosts, "be a gateway")
            plan = await self._plan(planned, state, gateway)
            last = plan.result
            cursors = [write for choice in choices.values() for write in choice.cursor()]
            return Plan(plan.result, (*plan.compares, *known, view.unchanged), (*plan.writes, *cursors))

        return await carry_out(self.store, make, f"gateway of router {router!r}")

    async def unset(self, router: str) -> Router:
        """Remove the router's gateway. Raises NotFound."""

        async def make(failed: Failed) -> Plan[Router]:
            planned, state = await read_planned(self.store, self.project, router)
            if state.router.gateway is None:
                raise NotFound(f"router {state.router.name!r} has no gateway", "nothing is left to do")
            return await self._plan(planned, state, None)

        return await carry_out(self.store, make, f"gateway of router {router!r}")

    async def networks(self, routers: Iterable[Router]) -> dict[str, str]:
        """Return the names of the external networks that routers have gateways on, by id."""
        ids = {each.gateway.network for each in routers if each.gateway is not None}
        return await names.network_names(self.store, ids, project=self.project)

    async def _plan(
        self, planned: PlannedRouters, state: RouterState, gateway: RouterGateway | None
    ) -> Plan[Router]:
        after = msgspec.structs.replace(state.router, gateway=gateway)
        planned.put(msgspec.structs.replace(state, router=after))
        await planned.read_peers(state)
        checked = await planned.check([after.id], leading=[], project=self.project)
        return plan_change(state.router, after, state.revision, *checked)

    async def _refuse_second(self, router: Router, gateway: RouterGateway) -> None:
        called = (await self.networks([router]))[gateway.network]
        raise Taken(
            f"router {router.name!r} has a gateway already, to network {called!r}",
            f"run 'plait router unset-gateway {router.name}' first, or give the other gateway to a peer",
        )


def _choices(store: Store, addresses: Sequence[str]) -> dict[int, AddressChoice]:
    """By IP version: an address of each, or those that were asked for. Raises Invalid."""
    if not addresses:
        return {version: AddressChoice(store, version) for version in (4, 6)}
    asked = [spelling.address(each) for each in addresses]
    if len({each.version for each in asked}) < len(asked):
        raise Invalid("a router has one external address of each IP version", "leave out the others")
    return {each.version: AddressChoice(store, each.version, str(each)) for each in asked}


def _kept(before: RouterGateway | None, version: int, asked: Sequence[str]) -> FixedAddress | None:
    """Return the address of an IP version that a gateway keeps: it is asked for again, or none is."""
    wanted = {str(spelling.address(each)) for each in asked}
    own = (each for each in (before.addresses if before else ()) if version_of(each.address) == version)
    return next((each for each in own if not wanted or each.address in wanted), None)


def _check_hosts(hosts: Sequence[str]) -> None:
    """Raises Invalid for gateway hosts that can't be."""
    if len(hosts) > MAX_HOSTS:
        raise Invalid(f"{len(hosts)} gateway hosts are too many", f"{MAX_HOSTS} is the most")
    twice = next((host for host in hosts if hosts.count(host) > 1), None)
    if twice is not None:
        raise Invalid(
            f"gateway host {twice!r} is named twice", "name each once, the first that lives is used"
        )
