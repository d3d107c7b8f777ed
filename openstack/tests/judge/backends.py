"""The steps that Neutron's API does not take alike on both sides: load balancers, and gateway hosts."""

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import cached_property
from typing import NamedTuple, Protocol

from plait.intent import Intent
from plait.lab.waiting import wait_until
from tests.cloud.cloud import PROJECT, Cloud
from tests.cloud.octavia import Octavia, listener
from tests.support.daemons.ovn import LabOvn

_RESCHEDULED_S = 60


class Balancer(NamedTuple):
    """A load balancer with a floating IP. `members` has the address and port behind each TCP port.

    `router`, `subnet` and `floating` are ids.
    """

    router: str
    subnet: str
    address: str
    floating: str
    members: Mapping[int, tuple[str, int]]


class Backend(Protocol):
    def balancing(self, balancer: Balancer) -> AbstractContextManager[None]:
        """Run a load balancer while the block lasts."""

    def gateway_hosts(self, router: str) -> list[str]:
        """Return the gateway hosts of the router with this id, the active one first."""

    def set_gateway_host(self, host: str, *, is_used: bool) -> None:
        """Take a network node from the routers or give it back, and wait until they are rescheduled."""


class OvnBackend:
    def __init__(self, cloud: Cloud, ovn: LabOvn) -> None:
        self._cloud, self._ovn = cloud, ovn

    @contextmanager
    def balancing(self, balancer: Balancer) -> Iterator[None]:
        """Write OVN's load balancer directly, because its provider for Octavia is not installed."""
        api, nbctl = self._cloud.api, self._ovn.nbctl
        network, public = api.get_subnet(balancer.subnet).network_id, api.get_ip(balancer.floating)
        port = api.create_port(network_id=network, fixed_ips=[{"ip_address": balancer.address}])
        for number, (member, target) in balancer.members.items():
            for address in (balancer.address, public.floating_ip_address):
                nbctl("lb-add", "judged", f"{address}:{number}", f"{member}:{target}", "tcp")
        nbctl("lr-lb-add", f"neutron-{balancer.router}", "judged")
        nbctl("ls-lb-add", f"neutron-{network}", "judged")
        api.update_ip(public, port_id=port.id)
        try:
            yield
        finally:
            nbctl("lb-del", "judged")
            api.delete_port(port)

    def gateway_hosts(self, router: str) -> list[str]:
        agents = self._cloud.api.get(f"/routers/{router}/l3-agents").json()["agents"]
        return [each["host"] for each in sorted(agents, key=lambda each: -each["ha_chassis_priority"])]

    def set_gateway_host(self, host: str, *, is_used: bool) -> None:
        option = f'external_ids:ovn-cms-options="{"enable-chassis-as-gw" * is_used}"'
        self._cloud.lab.host(host).switch.vsctl("set", "open_vswitch", ".", option)

        def is_rescheduled() -> bool:
            listing = ("--bare", "--columns=chassis_name", "list")
            names = " ".join(self._ovn.nbctl(*listing, each) for each in ("gateway_chassis", "ha_chassis"))
            return (host in names.split()) == is_used

        wait_until(is_rescheduled, "OVN's routers are rescheduled", timeout_s=_RESCHEDULED_S)


class PlaitBackend:
    def __init__(self, cloud: Cloud) -> None:
        self._cloud = cloud

    @cached_property
    def _octavia(self) -> Octavia:
        octavia = Octavia(self._cloud)
        octavia.run()
        return octavia

    @contextmanager
    def balancing(self, balancer: Balancer) -> Iterator[None]:
        listeners = (listener("TCP", number, member) for number, member in balancer.members.items())
        created = self._octavia.create(balancer.subnet, *listeners, vip_address=balancer.address)
        try:
            self._octavia.wait(created["id"])
            self._cloud.api.update_ip(balancer.floating, port_id=created["vip_port_id"])
            yield
        finally:
            self._octavia.empty()

    def gateway_hosts(self, router: str) -> list[str]:
        found = self._cloud.lab.frontend.run(
            lambda each: Intent(each.store, project=PROJECT).routers.get(router)
        )
        return list(found.gateway.hosts)

    def set_gateway_host(self, host: str, *, is_used: bool) -> None:
        (agent,) = self._cloud.api.agents(host=host)
        self._cloud.api.update_agent(agent, admin_state_up=is_used)

        def is_rescheduled() -> bool:
            routers = self._cloud.lab.frontend.run(
                lambda each: Intent(each.store, project=PROJECT).routers.list()
            )
            return all((host in each.gateway.hosts) == is_used for each in routers if each.gateway)

        wait_until(is_rescheduled, "Plait's routers are rescheduled", timeout_s=_RESCHEDULED_S)
