"""One of the two clouds. It goes from one layout to the next by the requests for what differs."""

import json
import re
import socket
import struct
from collections.abc import Callable
from functools import partial
from typing import Any

from openstack.network.v2.port import Port

from plait.lab import netns
from plait.lab.host import plait_command
from plait.lab.outside import BRIDGE, FAR_V4, FAR_V6
from tests.cloud.cloud import Cloud
from tests.cloud.machine import Machine
from tests.judge.backends import Backend
from tests.judge.layout import FAR, WIRE, Guest, Layout, Probe, Request, address, plain, version_of
from tests.judge.probes import PORTS, Prober

_NAME = re.compile(r"@([\w-]+)")
_OF_BARRIER = {f"b{number}": f"192.168.0.1{number}" for number in (1, 2, 3)}
_BARRIER = [Probe("b1", _OF_BARRIER["b1"], _OF_BARRIER[to], "udp", PORTS[0]) for to in ("b2", "b3")]
_GUEST: dict[str, int | str] = {"ipv4/ping_group_range": "0 0", "ipv4/conf/all/rp_filter": 0}


def _quick_retries(device: str) -> dict[str, int | str]:
    return {f"ipv{each}/neigh/{device}/retrans_time_ms": 200 for each in (4, 6)}


class Side:
    """`settle` returns when the hosts have carried out all requests. `wire` is the physical router."""

    def __init__(self, cloud: Cloud, backend: Backend, settle: Callable[[], None], wire: str) -> None:
        self.cloud = cloud
        self.backend = backend
        self.settle = settle
        self.layout = Layout()
        self.machines: dict[str, Machine] = {}
        self.ids: dict[str, str] = {}
        self._others = {FAR: cloud.lab.outside.far, WIRE: wire}
        for namespace in self._others.values():
            netns.configure(namespace, _GUEST | _quick_retries("eth0") | _quick_retries("eth1"))
        netns.configure(cloud.lab.outside.namespace, _quick_retries(BRIDGE))
        self._start_barrier()

    def change_to(self, layout: Layout) -> None:
        """Bring Neutron to a layout, and configure all machines anew."""
        self.request(layout)
        self._configure(layout)

    def request(self, layout: Layout) -> None:
        """Send the requests, start and delete machines, and wait until the hosts have followed."""
        things, wanted = self.layout.things, layout.things
        gone: list[str] = []
        for name, thing in things.items():
            is_replaced = name not in wanted or wanted[name].identity != thing.identity
            if is_replaced or any(each in gone for each in thing.needs):
                gone.append(name)
        for name in reversed(gone):
            if name in self.machines:
                self.machines.pop(name).delete()
            self.send(things[name].remove)
            del things[name]
        for name, thing in wanted.items():
            if name not in things:
                self._make(name, layout)
            elif thing.change is not None and thing.change != things[name].change:
                self.send(thing.change)
            things[name] = thing
        self.layout.things = dict(wanted)
        self.settle()

    def send(self, request: Request) -> Any:
        """Return the answer to a request, which must succeed. Removing an interface deletes its port."""
        method, path, body = json.loads(_NAME.sub(lambda name: self.ids[name[1]], json.dumps(request)))
        answer = self.cloud.api.request(path, method, json=body, raise_exc=False)
        is_gone = method == "DELETE" and answer.status_code == 404 and request.path.endswith("-port")
        assert answer.ok or is_gone, f"{self.cloud.lab.name}: {request}: {answer.status_code} {answer.text}"
        return answer.json() if answer.content else None

    def report(self) -> str:
        """Return what Plait says of its ports, and the ends of the agents' logs."""
        hosts = list(self.cloud.lab.hosts.values())
        ports = hosts[0].run(plait_command(), "-p", "openstack", "port", "list")
        logs = (line for each in hosts for line in each.agent_log.read_text().splitlines()[-40:])
        return "\n".join((ports, *logs))

    def prober(self) -> Prober:
        """Return a prober of all machines."""
        addresses = {name: plain(guest.addresses) for name, guest in self.layout.guests.items()}
        addresses |= {FAR: [FAR_V4, FAR_V6], WIRE: [address(4, 254, each) for each in (4, 6)]}
        addresses |= {name: [own] for name, own in _OF_BARRIER.items()}
        return Prober(self.namespaces, addresses, _BARRIER)

    @property
    def namespaces(self) -> dict[str, str]:
        return self._others | {name: machine.namespace for name, machine in self.machines.items()}

    def announce(self) -> None:
        """Have each machine announce its virtual addresses."""
        for name, guest in self.layout.guests.items():
            for each in guest.virtual:
                netns.inside(self.machines[name].namespace, partial(_announce, self.machines[name].mac, each))

    def _make(self, name: str, layout: Layout) -> None:
        request = layout.things[name].make
        answer = self.send(request)
        if request.method != "POST":
            return
        (made,) = answer.values()
        self.ids[name] = made["id"]
        for rule in made.get("security_group_rules", ()):  # A layout names all rules.
            self.send(Request("DELETE", f"/security-group-rules/{rule['id']}"))
        if name in layout.guests:
            self._plug(name, made)

    def _plug(self, name: str, port: dict[str, Any]) -> None:
        machine = self.machines[name] = Machine(self.cloud.lab, Port.existing(**port))
        machine.plug(port["binding:host_id"])
        quiet = {f"ipv6/conf/eth0/{each}": 0 for each in ("accept_dad", "accept_ra")}
        netns.configure(machine.namespace, _GUEST | quiet | _quick_retries("eth0"))

    def _configure(self, layout: Layout) -> None:
        """Set the addresses and routes of all machines, and empty their caches."""
        for name, guest in layout.guests.items():
            netns.ip_batch(_configuration(guest), namespace=self.machines[name].namespace)
        routes = [
            *(f"route del {to}" for to in self.layout.routed),
            *(f"route add {to} via {hop}" for to, hop in layout.routed.items()),
        ]
        netns.ip_batch([*routes, f"neigh flush dev {BRIDGE}"], namespace=self.cloud.lab.outside.namespace)
        netns.ip_batch(["neigh flush all"], namespace=self._others[WIRE])
        self.layout.guests, self.layout.routed = layout.guests, layout.routed

    def _start_barrier(self) -> None:
        """Start the machines of the barrier, on a network of their own."""
        api = self.cloud.api
        network = api.create_network(is_port_security_enabled=False).id
        api.create_subnet(network_id=network, ip_version=4, cidr="192.168.0.0/24")
        for number, own in enumerate(_OF_BARRIER.values(), 1):
            port = {
                "network_id": network,
                "fixed_ips": [{"ip_address": own}],
                "binding:host_id": f"h{number}",
            }
            self._plug(f"b{number}", self.send(Request("POST", "/ports", {"port": port}))["port"])
            netns.ip_batch(_configuration(Guest((f"{own}/24",))), namespace=self.namespaces[f"b{number}"])


def _configuration(guest: Guest) -> list[str]:
    """Return the lines for `ip`. A link that goes down loses its routes and neighbours."""
    lines = ["link set eth0 down", "address flush dev eth0", f"link set eth0 mtu {guest.mtu_bytes} up"]
    lines += [f"address add {each} dev eth0{' nodad' * (version_of(each) == 6)}" for each in guest.addresses]
    return lines + [f"route add default via {each}" for each in guest.gateways]


def _announce(mac: str, address: str) -> None:
    """Send a gratuitous ARP request (RFC 5227, 2.3), or an unsolicited advertisement (RFC 4861, 7.2.6)."""
    own = bytes.fromhex(mac.replace(":", ""))
    if version_of(address) == 4:
        packed = socket.inet_aton(address)
        with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as link:
            arp = struct.pack("!HHBBH6s4s6x4s", 1, 0x0800, 6, 4, 1, own, packed, packed)
            link.sendto(arp, ("eth0", 0x0806, 0, 0, b"\xff" * 6))
        return
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as link:
        link.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        link.bind((address, 0))
        packed = socket.inet_pton(socket.AF_INET6, address)
        advertisement = struct.pack("!B3xB3x16sBB6s", 136, 0x20, packed, 2, 1, own)
        link.sendto(advertisement, ("ff02::1", 0, 0, socket.if_nametoindex("eth0")))
