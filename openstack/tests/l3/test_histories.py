"""Random requests that compete for a few addresses: Plait carries out all that Neutron accepts.

PLAIT_NEUTRON_HISTORIES=COUNT runs that many longer histories.
"""

import os
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
from neutron_lib.context import get_admin_context
from neutron_lib.db import api as db_api
from neutron_lib.exceptions import NeutronException
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory

from plait.intent import audit
from plait_neutron import sync
from tests.l3.followed import Followed
from tests.unit.neutron_case import Cloud

LONG = int(os.environ.get("PLAIT_NEUTRON_HISTORIES", "0"))
MACS = [f"fa:16:3e:00:00:0{number}" for number in range(3)]


@pytest.mark.slow
class TestHistories(Followed):
    def history(self, seed: int) -> None:
        users = Users(self, random.Random(seed))
        for _ in range(16 if LONG else 4):
            for _ in range(users.choose.randrange(1, 16)):
                users.request()
            self.agree()
        assert self.do(audit(self.store)) == []


for _seed in range(LONG or 1):
    setattr(TestHistories, f"test_both_sides_agree_{_seed}", lambda self, seed=_seed: self.history(seed))


class Users:
    """Random requests; Neutron refuses some."""

    def __init__(self, case: Followed, choose: random.Random) -> None:
        self.choose = choose
        self._case, self._cloud = case, Cloud(case, may_refuse=True)
        self._core, self._l3 = directory.get_plugin(), case.l3
        case.add_router()
        self._cloud.create("router", name="second")
        self._prefixes = {case.inside: "10.0.0", case.outside: "203.0.113"}
        other = self._cloud.create("network", name="other")["id"]
        self._prefixes[other] = "10.0.1"
        case.add_subnet(other, "10.0.1")
        self._requests: list[Callable[[], object]] = [
            *4 * [self._create_port, self._change_port],
            *2 * [self._change_router, self._interface, self._floating, self._delete],
            *(self._forwarding, self._subnet, self._group, self._trunk),
        ]

    def request(self) -> None:
        # IndexError: there is no such thing to choose yet.
        with suppress(NeutronException, IndexError):
            self.choose.choice(self._requests)()

    def _any(self, kind: str, **filters: Any) -> dict[str, Any]:
        plugin = self._l3 if kind in ("router", "floatingip") else self._core
        found = getattr(plugin, f"get_{kind}s")(get_admin_context(), filters=filters)
        # Ids are random, so the order of creation decides what a seed chooses.
        with db_api.CONTEXT_READER.using(get_admin_context()) as session:
            model = sync.worker.kinds[kind].model
            ages = dict(session.query(model.id, model.standard_attr_id).all())
        return dict(self.choose.choice(sorted(found, key=lambda each: ages[each["id"]])))

    def _machine(self) -> dict[str, Any]:
        return self._any("port", device_owner=["compute:nova"])

    def _network(self) -> str:
        return self.choose.choices(list(self._prefixes), (6, 1, 2))[0]

    def _address(self, network: str) -> str:
        return f"{self._prefixes[network]}.{self.choose.randrange(1, 8)}"

    def _port_fields(self, network: str) -> dict[str, Any]:
        pairs = [{"ip_address": each} for each in sorted({self._address(network) for _ in range(2)})]
        return self.choose.choice(
            [
                {"binding:host_id": self.choose.choice(["host1", "host2", ""])},
                *2 * [{"fixed_ips": [{"ip_address": self._address(network)}]}],
                *2 * [{"allowed_address_pairs": pairs[: self.choose.randrange(3)]}],
                {"allowed_address_pairs": [pairs[0] | {"mac_address": self.choose.choice(MACS)}]},
                {"mac_address": self.choose.choice(MACS)},
                {"admin_state_up": self.choose.random() < 0.5},
            ]
        )

    def _create_port(self) -> None:
        network = self._network()
        fields = {"binding:host_id": self.choose.choice(["host1", "host1", ""])}
        fields |= self._port_fields(network) | self._port_fields(network)
        self._cloud.create("port", network_id=network, device_owner="compute:nova", **fields)

    def _change_port(self) -> None:
        port = self._machine() if self.choose.random() < 0.9 else self._any("port")
        self._cloud.update("port", port["id"], **self._port_fields(port["network_id"]))

    def _change_router(self) -> None:
        to = ("0.0.0.0/0", "10.9.0.0/16", "10.9.0.0/16", "10.0.1.0/24")
        routes = {(self.choose.choice(to), self._address(self._network())) for _ in range(2)}
        way_out = {"network_id": self._case.outside, "enable_snat": self.choose.random() < 0.7}
        fields = self.choose.choice(
            [
                *3 * [{"routes": [{"destination": to, "nexthop": hop} for to, hop in sorted(routes)]}],
                {"external_gateway_info": self.choose.choice([way_out, way_out, None])},
                {"admin_state_up": self.choose.random() < 0.5},
            ]
        )
        self._cloud.update("router", self._any("router")["id"], **fields)

    def _interface(self) -> None:
        router, admin = self._any("router")["id"], get_admin_context()
        if self.choose.random() < 0.3:
            self._l3.remove_router_interface(admin, router, {"subnet_id": self._any("subnet")["id"]})
            return
        network = self._network()
        port = self._cloud.create(
            "port", network_id=network, fixed_ips=[{"ip_address": self._address(network)}]
        )
        by = {"port_id": port["id"]} if "id" in port else {"subnet_id": self._any("subnet")["id"]}
        self._l3.add_router_interface(admin, router, by)

    def _floating(self) -> None:
        port = self._machine()["id"]
        if self.choose.random() < 0.5:
            self._cloud.create("floatingip", floating_network_id=self._case.outside, port_id=port)
        else:
            self._cloud.update("floatingip", self._any("floatingip")["id"], port_id=port)

    def _forwarding(self) -> None:
        port, outside = self._machine(), self._case.outside
        floating = self._cloud.create("floatingip", floating_network_id=outside)["id"]
        request = {"protocol": "tcp", "external_port": 80, "internal_port": self.choose.randrange(1, 99)}
        request |= {"internal_port_id": port["id"], "internal_ip_address": port["fixed_ips"][0]["ip_address"]}
        plugin = directory.get_plugin(plugins.PORTFORWARDING)
        plugin.create_floatingip_port_forwarding(get_admin_context(), floating, {"port_forwarding": request})

    def _subnet(self) -> None:
        if self.choose.random() < 0.6:
            subnet = self._any("subnet", ip_version=[4])
            self._cloud.update("subnet", subnet["id"], gateway_ip=self._address(subnet["network_id"]))
            return
        slaac = {"ip_version": 6, "ipv6_ra_mode": "slaac", "ipv6_address_mode": "slaac"}
        self._cloud.create(
            "subnet", network_id=self._network(), cidr=f"fd00:{self.choose.randrange(1, 3)}::/64", **slaac
        )

    def _group(self) -> None:
        group = self._cloud.create("security_group", name="group")["id"]
        rule = {"security_group_id": self._any("security_group")["id"], "direction": "ingress"}
        self._cloud.create("security_group_rule", remote_group_id=group, **rule)
        self._cloud.update("port", self._machine()["id"], security_groups=[rule["security_group_id"]])

    def _trunk(self) -> None:
        plugin, admin, network = directory.get_plugin("trunk"), get_admin_context(), self._network()
        trunks = plugin.get_trunks(admin)
        if len(trunks) == 1 and self.choose.random() < 0.5:
            plugin.delete_trunk(admin, trunks[0]["id"])
            return
        parent = self._machine()["id"]
        port = self._cloud.create(
            "port", network_id=network, fixed_ips=[{"ip_address": self._address(network)}]
        )
        if "id" in port:
            subports = [{"port_id": port["id"], "segmentation_type": "vlan", "segmentation_id": 7}]
            plugin.create_trunk(
                admin, {"trunk": {"port_id": parent, "project_id": "p", "sub_ports": subports}}
            )

    def _delete(self) -> None:
        kind = self.choose.choice(["port", "port", "port", "floatingip", "security_group", "subnet"])
        thing = self._any(kind, **({"ip_version": [6]} if kind == "subnet" else {}))
        self._cloud.delete(kind, thing["id"])
