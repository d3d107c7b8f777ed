"""Random files. They draw names, addresses and numbers from small pools, so that two of them collide."""

import os
from itertools import combinations
from random import Random
from typing import Any

Document = dict[str, Any]
SEEDS = range(int(os.environ.get("PLAIT_MANIFESTS", "4")))
"""`make manifests` tries more of them."""
HOSTS = ("h1", "h2")
NETWORKS = {"front": 1, "back": 2, "side": 3}
PREFIXES = ("10.1.0.0/24", "10.2.0.0/24", "10.0.0.0/8", "198.51.100.0/24", "198.51.100.7", "fd00:1::/64")


def world(seed: int, *, variant: int = 0, change: float = 0.0) -> Document:
    """Return a valid file. In a `variant` each decision is drawn anew with the probability `change`."""
    return _World(seed, variant, change).document


class _World:
    def __init__(self, seed: int, variant: int, change: float) -> None:
        self._seed, self._variant, self._change = seed, variant, change
        self._sets = self._some("sets", ("office", "bad"))
        self._groups = self._some("groups", ("web", "db", "ops", "no"))
        self._networks = {
            name: self._network(name) for name in ("front", *self._some("nets", ("back", "side")))
        }
        self._router_of = {
            name: self._one(f"router {name}", "edge", "edge", "core", None) for name in self._networks
        }
        self._hosts = self._one("gateway hosts", [], ["h1"], ["h2", "h1"])
        self._numbers = self._dice("numbers").sample(range(2, 12), 10)
        self._ports = {f"p{index}": self._port(index) for index in self._some("ports", range(7))}
        self._services = {f"s{index}": self._service(index) for index in self._some("services", (7, 8))}
        if "p0" in self._ports and self._one("subport", True, False):
            self._ports["sub"] = {"network": "front", "parent": "p0", "vlan": self._one("tag", 5, 6)}
        outside = {
            "physical": "office",
            "subnets": [{"prefix": "192.0.2.0/24", "pool": "192.0.2.10-192.0.2.99"}],
        }
        self.document = {
            "networks": {**self._networks, "out": outside | self._fields("out", vlan=(7, 8))},
            "routers": self._routers(),
            "addresses": {name: self._some(name, PREFIXES, 0.4) for name in self._sets},
            "groups": {name: self._group(name) for name in self._groups},
            "ports": self._ports,
            "connections": [
                {self._one(f"policy {pair}", "connect", "disconnect"): list(pair)}
                for pair in self._some("pairs", combinations([*self._groups, *self._ports], 2), 0.05)
            ],
            "services": self._services,
            **self._ways_in(),
            "mirrors": {name: self._mirror(name) for name in self._some("mirrors", ("m1", "m2"), 0.5)},
        }

    def _dice(self, about: str) -> Random:
        other = Random(f"{self._seed} {self._variant} {about}")
        return other if other.random() < self._change else Random(f"{self._seed} {about}")

    def _one(self, about: str, *choices: Any) -> Any:
        return self._dice(about).choice(choices)

    def _some(self, about: str, choices: Any, share: float = 0.8) -> list[Any]:
        return [each for each in choices if self._dice(f"{about} {each}").random() < share]

    def _fields(self, about: str, **choices: tuple[Any, ...]) -> Document:
        names = self._some(f"fields of {about}", choices, 0.3)
        return {name.replace("_", "-"): self._one(f"{about} {name}", *choices[name]) for name in names}

    def _network(self, name: str) -> Document:
        net = f"10.{NETWORKS[name]}.0"
        subnet = {"prefix": f"{net}.0/24"} | self._fields(
            f"subnet {name}",
            name=(f"{name}-v4",),
            title=("Süd",),
            gateway=(f"{net}.254",),
            pool=(f"{net}.2-{net}.99",),
            dhcp=(False,),
            lease=(600, "2h"),
            dns=(["192.0.2.53"],),
            ntp=(["192.0.2.123"],),
            resolver=(f"{net}.253",),
            domain=("example.com",),
            search=(["example.org"],),
            routes=([f"172.16.0.0/12={net}.200"],),
            options=(["66=text:boot"],),
        )
        if "gateway" in subnet:
            subnet["pool"] = f"{net}.2-{net}.50"  # keeps the usual gateway free for other worlds
        v6 = {"prefix": f"fd00:{NETWORKS[name]}::/64"} | self._fields(f"v6 {name}", ipv6_mode=("off",))
        return {"subnets": [subnet, *self._one(f"has v6 {name}", [], [v6])]} | self._fields(
            name,
            title=("no", "=1+1", "a: b # c"),
            transport=("geneve", "gre"),
            mtu=(1300, 1400),
            enabled=(True, True, False),
            import_targets=(["65000:1"],),
            export_targets=(["65000:20"],),
            qos=({"egress": "10mbit/1mbit"}, {"dscp": "af41"}),
        )

    def _routers(self) -> Document:
        routers: Document = {}
        for name in ("edge", "core"):
            networks = [each for each, router in self._router_of.items() if router == name]
            routes = [
                {
                    "prefix": f"172.2{NETWORKS[each]}.0.0/16",
                    "next-hops": [f"10.{NETWORKS[each]}.0.{self._one('hop', 200, 201)}"],
                }
                for each in self._some("routes", networks, 0.4)
            ]
            routers[name] = {"interfaces": networks, "routes": routes} | self._fields(
                name, title=("R",), enabled=(True, False), multicast=(True,), qos=({"egress": "5mbit"},)
            )
        routers["edge"]["gateway"] = {"network": "out", "via-hosts": self._hosts} | self._fields(
            "gateway", v6=("routed", "nat66")
        )
        if self._one("peered", True, False):
            routers["edge"]["peers"], routers["core"]["peers"] = ["core"], ["edge"]
            routers["core"]["routes"] += self._one("via", [], [{"prefix": "172.30.0.0/16", "via": "edge"}])
        return routers

    def _mirror(self, name: str) -> Document:
        target = self._one(f"target {name}", None, *self._ports)
        return {
            "ports": [each for each in self._some(f"ports {name}", self._ports, 0.4) if each != target],
            "networks": self._some(f"networks {name}", self._networks, 0.3),
            **({"to": target} if target else {"collector": "gre://192.0.2.9"}),
        } | self._fields(name, direction=("egress",), enabled=(False,))

    def _group(self, name: str) -> Document:
        rules = [self._rule(f"{name}-{index}") for index in self._some(f"rules {name}", range(4), 0.6)]
        return {"rules": rules} | self._fields(
            name, isolated=(True,), ingress=("allow",), egress=("deny",), log=("all",), title=("G",)
        )

    def _rule(self, name: str) -> Document:
        packets = [{"protocol": "tcp", "port": port} for port in (22, 80, "80-443")]
        packets += [{"protocol": "any"}, {"protocol": "gre"}, {"protocol": "icmp", "icmp-type": "ping"}]
        others = [{}, {"family": 4}, {"cidr": self._one(f"cidr {name}", *PREFIXES)}]
        others += [{"group": each} for each in self._groups] + [{"addresses": each} for each in self._sets]
        fields = self._fields(
            name, name=(name,), direction=("egress",), action=("deny",), priority=(5, 9), log=(True,)
        )
        return fields | self._one(f"packets {name}", *packets) | self._one(f"other {name}", *others)

    def _addressed(self, index: int) -> Document:
        network = self._one(f"network {index}", "front", *NETWORKS)
        network = network if network in self._networks and index else "front"
        address = f"10.{NETWORKS[network]}.0.{100 + self._numbers[index]}"
        return {"network": network} | ({"addresses": [address]} if index % 3 else {})

    def _port(self, index: int) -> Document:
        groups = self._some(f"groups {index}", self._groups, 0.4)
        return {**self._addressed(index), "groups": groups} | self._fields(
            f"port {index}",
            host=HOSTS,
            device=(f"veth{index}",),
            mac=(f"12:34:56:00:00:0{index}",),
            title=("1e3",),
            aliases=(["www"],),
            hostname=("box",),
            multicast=(["239.1.1.1"],),
            address_pairs=(["172.31.0.0/24"],),
            options=(["67=hex:00ff"], ["ipxe:67=text:a", "no-ipxe:67=text:b", "6/off"]),
            enabled=(True, True, False),
            qos=({"ingress": "1gbit"},),
            metadata=(
                {"user-data": "#cloud-config\n", "ssh-keys": ["ssh-ed25519 AAAA me"]},
                {"user-data-base64": "/wAb"},
            ),
        )

    def _service(self, index: int) -> Document:
        service = self._addressed(index)
        near = [name for name, port in self._ports.items() if port["network"] == service["network"]]
        service["ports"] = [self._one(f"service port {index}", "80:80", "81:22/tcp=ssh")]
        service["backends"] = [
            {"port": name} | self._fields(f"backend {name}", weight=(2, 3), drain=(True,))
            for name in self._some(f"backends {index}", near)
        ]
        checks = ({}, {"health": "tcp", "interval": "500ms"}, {"health": "http:/up", "timeout": 2, "fall": 3})
        return (
            service
            | self._one(f"check {index}", *checks)
            | self._fields(f"s{index}", affinity=("client",), aliases=([f"shop{index}"],))
        )

    def _ways_in(self) -> Document:
        ports = [name for name, each in self._ports.items() if self._router_of[each["network"]] == "edge"]
        ports.sort(key=lambda name: self._dice(f"rank {name}").random())
        floating = {
            name: {"network": "out", "port": port} | self._fields(name, qos=({"ingress": "5mbit"},))
            for name, port in zip(self._some("floating", ("f1", "f2")), [*ports, None, None], strict=False)
        }
        published = [
            {"number": f"{number}:{self._one(f'target {number}', 22, 80)}", "port": port, "network": "out"}
            | self._fields(f"published {number}", host=HOSTS, name=(f"door-{number}",))
            for number, port in zip(self._some("published", (22, 8080)), reversed(ports), strict=False)
        ]
        for name, each in self._services.items():
            if self._router_of[each["network"]] == "edge":
                published.append(
                    {"number": f"900{name[1]}:{each['ports'][0][:2]}", "service": name, "network": "out"}
                )
        if self._hosts and ports:
            floating["shared"] = {
                "network": "out",
                "address": self._one("shared", "192.0.2.80", "192.0.2.81"),
            }
            published.append({"number": "80-81", "port": ports[0], "address": "shared"})
        return {"floating": floating, "published": published}
