"""The cloud of a seed.

Network 0 is external, 1 to 3 are tunnels, and 4 and 5 are provider VLANs that a physical router joins.
Two hosts are network nodes. Half of the machines in tunnels run on a third one, which has no uplink.

A request costs Neutron more than all probes, so the cloud of a seed is a change of the one before: each
choice is drawn anew at every `LIFE`th seed, and the choices take turns. Clouds that far apart share none.
"""

from collections.abc import Iterator, Sequence
from itertools import product
from random import Random
from typing import Any

from plait.lab.host import PHYSICAL
from plait.lab.outside import FAR_V4, FAR_V6
from tests.cloud.cloud import COMPUTE
from tests.judge.layout import (
    FAR,
    VLANS,
    WIRE,
    Guest,
    Layout,
    Probe,
    address,
    prefix,
    version_of,
    with_length,
)
from tests.judge.probes import PORTS

VERSIONS = (4, 6)
INSIDE = (1, 2, 3, 4, 5)
MACHINES = {"m01": 0, "m11": 1, "m12": 1, "m21": 2, "m31": 3, "m41": 4, "m42": 4, "m51": 5}
ROUTERS = {"r1": 201, "r2": 202}
"""With the last part of their external addresses."""
GROUPS = ("g1", "g2", "g3")
STATELESS = "g3"
FLOATING = {"f1": "203.0.113.211", "f2": "203.0.113.212", "f3": "203.0.113.213"}
FORWARDED_PORTS = (8080, 8081)
GATEWAY, LINK, FREE, VIRTUAL, PHYSICAL_ROUTER = 1, 9, 50, 100, 254
"""The last parts of addresses."""
PODS = {4: ("10.244.0.0/24", "10.244.0.5"), 6: ("2001:db8:244::/64", "2001:db8:244::5")}
"""Prefixes behind a machine, each with an address."""
DEFAULT = {4: "0.0.0.0/0", 6: "::/0"}
TUNNEL_MTU_BYTES = 1400
LIFE = 8
_SERVICES = (("icmp", 0), *product(("tcp", "udp"), PORTS))


def random_cloud(seed: int) -> Layout:
    """Return the cloud of a seed."""
    return _Cloud(seed).layout


def add_network(layout: Layout, number: int, **more: Any) -> None:
    """Add network `nN` with its subnets `nN-4` and `nN-6`."""
    kind: dict[str, Any] = {"mtu": TUNNEL_MTU_BYTES}
    if number == 0:
        kind = {
            "provider:network_type": "flat",
            "provider:physical_network": PHYSICAL,
            "router:external": True,
        }
    elif number in VLANS:
        kind = {"provider:network_type": "vlan", "provider:physical_network": PHYSICAL}
        kind["provider:segmentation_id"] = VLANS[number]
    name = f"n{number}"
    layout.add("network", name, **kind | more)
    for version in VERSIONS:
        layout.add(
            "subnet",
            f"{name}-{version}",
            needs=(name,),
            network_id=f"@{name}",
            ip_version=version,
            cidr=prefix(number, version),
            gateway_ip=address(number, GATEWAY, version),
            # OVN takes addresses for its metadata ports from here.
            allocation_pools=[{"start": address(number, 150, version), "end": address(number, 199, version)}],
            enable_dhcp=version == 4,
        )


def fixed_ips(network: int, host: int, versions: Sequence[int] = VERSIONS) -> list[dict[str, str]]:
    return [
        {"subnet_id": f"@n{network}-{each}", "ip_address": address(network, host, each)} for each in versions
    ]


def place(network: int, host: int) -> dict[str, Any]:
    """Return the attributes of a port that never change."""
    needs = tuple(f"n{network}-{each}" for each in VERSIONS)
    return {
        "network_id": f"@n{network}",
        "mac_address": f"fa:16:3e:00:{network:02x}:{host:02x}",
        "needs": needs,
    }


def host_part(machine: str) -> int:
    return 10 + int(machine[-1])


def add_router(layout: Layout, name: str, *networks: int) -> None:
    """Add a router with SNAT, and its interfaces."""
    layout.add("router", name, {"admin_state_up": True})
    for each in networks:
        layout.attach(name, f"i{each}", fixed_ips=fixed_ips(each, GATEWAY), **place(each, GATEWAY))
    gateway = {"network_id": "@n0", "enable_snat": True, "external_fixed_ips": fixed_ips(0, ROUTERS[name])}
    layout.set("router", name, "external_gateway_info", gateway, unset={})


def add_machine(
    layout: Layout, name: str, on: str, groups: Sequence[str] | None = None, **fixed: Any
) -> None:
    """Add machine `mNH` of network N to a host. Without `groups`, it has no port security."""
    network, host = int(name[1]), host_part(name)
    settings = {
        "port_security_enabled": groups is not None,
        "security_groups": [f"@{each}" for each in groups or ()],
    }
    fixed = {"binding:host_id": on, "fixed_ips": fixed_ips(network, host), **place(network, host), **fixed}
    layout.add("port", name, settings, device_owner="compute:nova", **fixed)
    layout.guests[name] = Guest(
        addresses=tuple(with_length(address(network, host, each)) for each in VERSIONS),
        gateways=tuple(address(network, GATEWAY, each) for each in VERSIONS),
        mtu_bytes=1500 if network in VLANS else TUNNEL_MTU_BYTES,
    )


class _Cloud:
    def __init__(self, seed: int) -> None:
        self._seed = seed
        self.layout = Layout()
        self._router_of = {n: self._draw(f"router of {n}").choice(self._routers_for(n)) for n in INSIDE}
        self._has_gateway: set[str] = set()
        self._routes: dict[str, list[tuple[str, str, str]]] = {each: [] for each in ROUTERS}
        """Destination, next hop, and the interface that leads there."""
        self._pinged: list[str] = []
        self._node = self._draw("node").choice(["m11", "m21", "m41", None])
        for number in (0, *INSIDE):
            add_network(self.layout, number)
        self._add_groups()
        for router in ROUTERS:
            self._add_router(router)
        self._link_routers()
        for machine in MACHINES:
            self._add_machine(machine)
        self._add_routes()
        for name in FLOATING:
            self._add_floating(name)
        self.layout.probes = list(self._probes())

    def _draw(self, choice: str) -> Random:
        turn = Random(choice).randrange(LIFE)
        return Random(f"{(self._seed + turn) // LIFE} {choice}")

    def _chance(self, choice: str, probability: float) -> bool:
        return self._draw(choice).random() < probability

    @staticmethod
    def _routers_for(network: int) -> list[str | None]:
        if network in VLANS:
            return [None, None, None, "r1", "r1", "r2"]
        return ["r2" if network == 3 else "r1"] * 5 + ["r1", "r2", None]

    def _add_groups(self) -> None:
        self.layout.add("address_group", "ag", addresses=[prefix(2, 4), prefix(2, 6), f"{FAR_V4}/32"])
        for group in GROUPS:
            self.layout.add("security_group", group, name=group, stateful=group != STATELESS)
        for group in GROUPS:
            rules = [_rule(self._draw(f"{group} rule {each}")) for each in range(3)]
            if self._chance(f"{group} egress", 0.85):
                rules += [{"direction": "egress", "ethertype": f"IPv{each}"} for each in VERSIONS]
            for rule in rules:
                name = "-".join((group, *map(str, rule.values()))).translate(str.maketrans("", "", "@./:"))
                self.layout.add("security_group_rule", name, security_group_id=f"@{group}", **rule)

    def _add_router(self, router: str) -> None:
        layout, outer = self.layout, ROUTERS[router]
        layout.add("router", router, {"admin_state_up": self._chance(f"{router} up", 0.96)})
        for network in (each for each in INSIDE if self._router_of[each] == router):
            layout.attach(
                router, f"i{network}", fixed_ips=fixed_ips(network, GATEWAY), **place(network, GATEWAY)
            )
            self._pinged += [address(network, GATEWAY, each) for each in VERSIONS]
        if self._chance(f"{router} gateway", 0.9 if router == "r1" else 0.45):
            self._has_gateway.add(router)
            snat = self._chance(f"{router} snat", 0.7)
            gateway = {"network_id": "@n0", "enable_snat": snat, "external_fixed_ips": fixed_ips(0, outer)}
            layout.set("router", router, "external_gateway_info", gateway, unset={})
            self._pinged += [address(0, outer, each) for each in VERSIONS]

    def _link_routers(self) -> None:
        """Put r2 on a network of r1, with routes both ways."""
        own = {router: [each for each in INSIDE if self._router_of[each] == router] for router in ROUTERS}
        if not own["r1"] or not self._chance("link", 0.7):
            return
        link = self._draw("link's network").choice([own["r1"][0], *own["r1"]])
        self.layout.attach("r2", "link", fixed_ips=fixed_ips(link, LINK), **place(link, LINK))
        for version in VERSIONS:
            others = [prefix(each, version) for each in own["r1"] if each != link]
            for to in others if "r2" in self._has_gateway else [DEFAULT[version]]:
                self._routes["r2"].append((to, address(link, GATEWAY, version), "link"))
            for each in own["r2"] if self._chance("routes back", 0.9) else ():
                self._routes["r1"].append((prefix(each, version), address(link, LINK, version), f"i{link}"))

    def _add_machine(self, name: str) -> None:
        network, host = MACHINES[name], host_part(name)
        versions = self._draw(f"{name} versions").choice([VERSIONS] * 6 + [(4,)])
        kinds = [*[None] * 4, *[["g1"]] * 3, ["g2"], *[["g1", "g2"]] * 2, [STATELESS], []]
        groups = self._draw(f"{name} groups").choice(kinds)
        pairs, virtual, others = [], [], []
        if network in (1, 4):
            shared = [address(network, VIRTUAL, each) for each in versions]
            # A port for each IP version: ML2/OVN forgets that a port is virtual when one of its pairs ends.
            for port, version in ((f"v{network}", 4), (f"v{network}-6", 6)):
                vip = {"fixed_ips": fixed_ips(network, VIRTUAL, [version]), "security_groups": []}
                self.layout.add("port", port, **vip, **place(network, VIRTUAL + version))
            pairs += shared if self._chance(f"{name} shares", 0.75) else []
            if self._draw(f"holder in {network}").choice("1122-") == name[-1]:
                # Without port security a machine has no pairs, and takes an address that no port has.
                virtual += (
                    shared
                    if groups is not None
                    else [address(network, FREE + host, each) for each in versions]
                )
        if name == self._node:
            pairs += [PODS[each][0] for each in versions] if self._chance("pods allowed", 0.8) else []
            others += [PODS[each][1] for each in versions]
            if router := self._router_of[network]:
                hops = {PODS[each][0]: address(network, host, each) for each in versions}
                self._routes[router] += [(to, hop, f"i{network}") for to, hop in hops.items()]
        settings = {
            "fixed_ips": fixed_ips(network, host, versions),
            "admin_state_up": self._chance(f"{name} up", 0.96),
            "port_security_enabled": groups is not None,
            "security_groups": [f"@{each}" for each in groups or ()],
            "allowed_address_pairs": [{"ip_address": each} for each in pairs if groups is not None],
        }
        usual = (network + host) % 2
        on = {"binding:host_id": f"h{1 + (usual ^ self._chance(f'{name} host', 0.12))}"}
        if network not in (0, *VLANS) and self._chance(f"{name} without uplink", 0.5):
            on = {"binding:host_id": COMPUTE}
        self.layout.add("port", name, settings, device_owner="compute:nova", **on, **place(network, host))
        gateway = PHYSICAL_ROUTER if network in VLANS and self._router_of[network] is None else GATEWAY
        self.layout.guests[name] = Guest(
            addresses=(*(with_length(address(network, host, each)) for each in versions), *virtual, *others),
            gateways=tuple(address(network, gateway, each) for each in versions),
            virtual=tuple(virtual),
            mtu_bytes=1500 if network in (0, *VLANS) else TUNNEL_MTU_BYTES,
        )

    def _add_routes(self) -> None:
        """Add the routers' routes, and those of the external gateway to the routers."""
        for router, routes in self._routes.items():
            if routes:
                rows = [{"destination": to, "nexthop": hop} for to, hop, _ in routes]
                needs = tuple(sorted({interface for *_, interface in routes}))
                self.layout.set("router", router, "routes", rows, unset=[], needs=needs)
        for router in sorted(self._has_gateway):
            own = [prefix(n, each) for n in INSIDE if self._router_of[n] == router for each in VERSIONS]
            behind = [to for to, _, by in self._routes[router] if by != "link"]
            snat = self.layout.body(f"{router}.external_gateway_info")["external_gateway_info"]["enable_snat"]
            for to in (*own, *behind):
                if version_of(to) == 6 or not snat or self._chance("routed beside SNAT", 0.2):
                    self.layout.routed[to] = address(0, ROUTERS[router], version_of(to))

    def _add_floating(self, name: str) -> None:
        """Add a floating IP. The last one has port forwardings."""
        layout = self.layout
        at = {"floating_network_id": "@n0", "floating_ip_address": FLOATING[name]}
        layout.add("floatingip", name, needs=("n0-4",), **at)
        ports = {each: (network, host_part(each)) for each, network in MACHINES.items() if network}
        ports |= {"v1": (1, VIRTUAL), "v4": (4, VIRTUAL)}
        # Neutron gives a port one floating IP, or forwardings. Thirds keep the targets apart across changes.
        own = sorted(ports)[list(FLOATING).index(name) :: len(FLOATING)]
        router = self._router_of[ports[self._draw(f"{name} router").choice(own)][0]]
        own = [each for each in own if self._router_of[ports[each][0]] == router]
        if router not in self._has_gateway:
            return
        for number in FORWARDED_PORTS if name == "f3" else (None,):
            draw = self._draw(f"{name} {number}")
            port = draw.choice(own)
            network, host = ports[port]
            needs = port, f"i{network}", f"{router}.external_gateway_info"
            if number is None:
                layout.set("floatingip", name, "port_id", f"@{port}", unset=None, needs=needs)
                continue
            layout.add(
                "port_forwarding",
                f"{name}-{number}",
                under=f"/floatingips/@{name}",
                needs=(name, *needs),
                protocol=draw.choice(["tcp", "udp"]),
                external_port=number,
                internal_port_id=f"@{port}",
                internal_ip_address=address(network, host, 4),
                internal_port=PORTS[FORWARDED_PORTS.index(number)],
            )

    def _probes(self) -> Iterator[Probe]:
        """Yield probes from each address to each other one, and to the floating IPs and the routers."""
        guests = self.layout.guests
        owners = {each.partition("/")[0]: name for name in guests for each in guests[name].addresses}
        owners |= {FAR_V4: FAR, FAR_V6: FAR} | {address(4, PHYSICAL_ROUTER, each): WIRE for each in VERSIONS}
        draw = Random(self._seed)
        for source, sender in owners.items():
            targets = [(to, draw.choice(_SERVICES)) for to, owner in owners.items() if owner != sender]
            targets += [(to, ("icmp", 0)) for to in self._pinged if draw.random() < 0.3]
            targets += [(FLOATING[each], one) for each in ("f1", "f2") for one in draw.sample(_SERVICES, 2)]
            targets += [(FLOATING["f3"], each) for each in product(("tcp", "udp"), FORWARDED_PORTS)]
            for to, service in targets:
                if version_of(to) == version_of(source):
                    yield Probe(sender, source, to, *service)


def _rule(draw: Random) -> dict[str, Any]:
    version = draw.choice((4, 4, 6))
    rule: dict[str, Any] = {
        "direction": draw.choice(["ingress"] * 5 + ["egress"]),
        "ethertype": f"IPv{version}",
    }
    protocol = draw.choice([None, None, None, "tcp", "udp", "icmp"])
    if protocol == "icmp":
        rule["protocol"] = "icmp" if version == 4 else "ipv6-icmp"
        if draw.random() < 0.4:
            rule["port_range_min"] = 8 if version == 4 else 128
    elif protocol is not None:
        rule["protocol"] = protocol
        if draw.random() < 0.7:
            first, last = draw.choice([(PORTS[0], PORTS[0]), (PORTS[1], 1023), PORTS])
            rule |= {"port_range_min": first, "port_range_max": last}
    remotes = [
        *({}, {}, {}),
        {"remote_ip_prefix": prefix(draw.choice((0, *INSIDE)), version)},
        *({"remote_group_id": f"@{draw.choice(GROUPS)}"} for _ in range(2)),
        {"remote_address_group_id": "@ag"},
    ]
    return rule | draw.choice(remotes)
