"""Networks with a way out, for the tests of what is outside."""

from ipaddress import ip_interface
from itertools import count

from tests.support.outside import add_on_link

from plait.intent import Intent
from plait.lab.endpoint import Endpoint
from plait.lab.host import PHYSICAL
from plait.lab.lab import Lab
from plait.lab.netns import ip_batch
from plait.lab.outside import FAR_V4, FAR_V6, SUBNET_V4, SUBNET_V6
from plait.lab.waiting import wait_until
from plait.model.codec import decode
from plait.model.entities import Network
from plait.model.routing.external import HostSnatAddresses, V6Egress
from plait.model.routing.routers import Router
from plait.store import keys

POOL_V4 = ("203.0.113.20", "203.0.113.99")
POOL_V6 = ("2001:db8:ffff::20", "2001:db8:ffff::99")
_numbers = count(1)


def external(lab: Lab, name: str = "") -> Network:
    """The external network that the gateway of the lab is on."""

    async def make(intent: Intent) -> Network:
        made = await intent.networks.create(name or f"internet-{next(_numbers)}", physical=PHYSICAL)
        await intent.subnets.create(made.id, SUBNET_V4, pool=POOL_V4)
        await intent.subnets.create(made.id, SUBNET_V6, pool=POOL_V6)
        return made

    return lab.frontend.run(make)


class Inside:
    """A network with a router that leads to an external one; its endpoints have default routes."""

    def __init__(self, lab: Lab, to: Network, *, v6: V6Egress = V6Egress.ROUTED) -> None:
        self.lab = lab
        self.external = to
        self.number = next(_numbers)
        self.prefixes = (f"10.{self.number}.0.0/24", f"2001:db8:{self.number:x}00::/64")
        self._endpoints: list[Endpoint] = []

        self.network = lab.network(f"inside-{self.number}", *self.prefixes)
        self.router = lead_network_out(lab, self.network, to, v6=v6)

    def endpoint(self, host: str, *, groups: tuple[str, ...] = ()) -> Endpoint:
        end = self.lab.endpoint(f"e{next(_numbers)}", network=self.network.id, host=host, groups=groups)
        self._endpoints.append(end)
        lead_out(end)
        return end

    def remove(self) -> None:
        for end in self._endpoints:
            end.delete()

        async def work(intent: Intent) -> None:
            await intent.gateways.unset(self.router.id)
            await intent.routers.delete(self.router.id, cascade=True)
            await intent.networks.delete(self.network.id, cascade=True)

        self.lab.frontend.run(work)


def lead_network_out(lab: Lab, network: Network, to: Network, *, v6: V6Egress = V6Egress.ROUTED) -> Router:
    """A router on all subnets of the network, which leads to an external one."""

    async def make(intent: Intent) -> tuple[Router, list[str]]:
        router = await intent.routers.create(f"way-{next(_numbers)}")
        subnets = await intent.subnets.list(network.id)
        for subnet in subnets:
            await intent.interfaces.add(router.id, subnet.id)
        prefixes = [subnet.prefix for subnet in subnets if subnet.version == 6]
        return await intent.gateways.set(router.id, to.id, v6=v6), prefixes

    router, prefixes = lab.frontend.run(make)
    if v6 is V6Egress.ROUTED:
        add_on_link(lab.outside, *prefixes)
    return router


def lead_out(end: Endpoint) -> None:
    """Its default routes, by the first addresses of its subnets; to be given again after a move."""
    gateways = (str(next(ip_interface(each).network.hosts())) for each in end.plug.addresses)
    ip_batch([f"route replace default via {each}" for each in gateways], namespace=end.namespace)


def wait_leads_out(end: Endpoint) -> None:
    """The whole way is there, of both families."""
    for address in (FAR_V4, FAR_V6):
        wait_until(lambda address=address: end.ping(address, count=1).lost == 0, f"{address} answers")


def exit_of(lab: Lab, host: str, network: Network) -> HostSnatAddresses | None:
    """Return the host's addresses outside, as they are in the store."""
    key = keys.exit(host, network.id)

    async def read(intent: Intent) -> HostSnatAddresses | None:
        item = (await intent.store.get([key])).items.get(key)
        return None if item is None else decode(HostSnatAddresses, item.value)

    return lab.frontend.run(read)
