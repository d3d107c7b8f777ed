"""Two hosts with agents, each with its GoBGP, and a rack of two leaves: FRR and the kernel's VXLAN."""

from functools import partial

from msgspec.structs import replace
from tests.support.daemons.frr import RoutingRack
from tests.support.daemons.gobgp import HostGobgp

from plait.intent.lookup.network_view import touched
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until


class Fabric:
    """Two hosts with agents, each with its GoBGP, and a rack; a reflector that all speak with.

    `leaf` is a second router of the rack.
    """

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        clients, reflector = [lab.host(name).address for name in ("h1", "h2", "h3", "h5")], lab.host("h4")
        self.reflector = HostGobgp(reflector, clients, reflects=True)
        self.daemons = {name: HostGobgp(lab.host(name), [reflector.address]) for name in ("h1", "h2")}
        self.rack, self.leaf = (RoutingRack(lab.host(name), [reflector.address]) for name in ("h3", "h5"))
        for daemon in (self.reflector, *self.daemons.values()):
            daemon.start()
        for rack in (self.rack, self.leaf):
            rack.start()
        for name in self.daemons:
            lab.host(name).start_agent(reach="evpn")
        lab.wait_ready(*self.daemons)
        self.reflector.wait_established(4)
        # As an earlier release has stored it: the rack relies on its derived target.
        blue = replace(lab.network("blue", "10.0.0.0/24", "fd00:10::/64"), derives_target=True)
        lab.frontend.run(lambda intent: intent.store.commit([], [touched(blue)]))
        self.vni = blue.vni
        self.rack.segment(self.vni, "10.0.0.254/24", "fd00:10::fe/64")
        self.web = lab.endpoint("web", network="blue", host="h1")
        self.db = lab.endpoint("db", network="blue", host="h2")

    def racked(self, name: str, mac: str, number: int) -> Endpoint:
        """A container in the rack, known to FRR."""
        addresses = (f"10.0.0.{number}/24", f"fd00:10::{number:x}/64")
        container = self.lab.plain_endpoint(name, "h3", mac=mac, addresses=addresses)
        self.rack.plug(container, self.vni)
        self.rack.learn(container)
        return container

    def macs(self) -> str:
        """The MACs that FRR knows of the network."""
        return self.rack.ask(f"show evpn mac vni {self.vni}")


def assert_talk(one: Endpoint, other: Endpoint) -> None:
    """By pings and TCP, both ways, at all addresses."""
    for source, target in ((one, other), (other, one)):
        for address in target.addresses:
            wait_until(partial(source.reaches, address), f"{source.name} reaches {address}")
            assert source.ping(address).lost == 0
            stream = TcpStream(source.namespace, target.namespace, address).start()
            assert stream.wait_received(1 << 17)
            assert stream.stop().whole
