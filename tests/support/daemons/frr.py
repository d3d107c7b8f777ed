"""A rack of the lab that is also its machines' router."""

from ipaddress import ip_interface

from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.rack import ASN, Rack


class RoutingRack(Rack):
    """Its bridges have addresses, so FRR can learn and announce those of machines."""

    def learn(self, container: Endpoint) -> None:
        """Ping a plugged container, so that FRR announces its addresses."""
        for address in container.addresses:
            self.host.run("ping", "-c1", "-W2", address)

    def route(self, container: Endpoint, *gateways: str, vni: int) -> None:
        """Be the router of a container of this host, at `gateways` (with prefix length), and announce it.

        `vni` is that between routers. This kernel has no VRF: the host's own routes are the tenant's.
        """
        self.segment(vni)
        device, namespace = container.device, self.host.namespace
        v6 = {f"ipv6/conf/{device}/disable_ipv6": 0, "ipv6/conf/all/forwarding": 1}
        netns.configure(namespace, {"ipv4/ip_forward": 1, **v6})
        addresses = [f"addr add {each} dev {device}{' nodad' if ':' in each else ''}" for each in gateways]
        netns.ip_batch([f"link set {device} arp on", *addresses], namespace=namespace)
        self.ask("configure terminal", f"vni {vni}")
        for gateway in gateways:
            family = _family(gateway)
            self._configure(family, f"network {ip_interface(gateway).network}")
            self._configure("l2vpn evpn", f"advertise {family}")
            container.exec("ip", "route", "add", "default", "via", gateway.partition("/")[0])

    def unroute(self, *prefixes: str) -> None:
        """Withdraw these prefixes; packets that still arrive for them are forwarded."""
        for prefix in prefixes:
            self._configure(_family(prefix), f"no network {prefix}")

    def _configure(self, family: str, command: str) -> None:
        self.ask("configure terminal", f"router bgp {ASN}", f"address-family {family}", command)


def _family(address: str) -> str:
    return "ipv6 unicast" if ":" in address else "ipv4 unicast"
