"""Port chains follow their ports, and the API refuses those that Plait can't steer."""

from typing import Any
from unittest.mock import patch

import pytest
from networking_sfc.db.flowclassifier_db import FlowClassifierDbPlugin
from neutron_lib.context import Context, get_admin_context
from neutron_lib.plugins import directory

from plait.intent.commit.faults import find_faults
from plait.store import keys
from plait_neutron import sync
from plait_neutron.sfc.plugin import PlaitSfcPlugin
from tests.l3.followed import Followed

_OPEN = (
    *("protocol", "source_ip_prefix", "destination_ip_prefix", "logical_destination_port"),
    *(f"{end}_port_range_{bound}" for end in ("source", "destination") for bound in ("min", "max")),
)


@pytest.mark.slow
class TestPortChains(Followed):
    def setUp(self) -> None:
        super().setUp()
        self.enterContext(patch.dict(self.told.kinds))
        self.sfc, self.classifiers = PlaitSfcPlugin(), FlowClassifierDbPlugin()
        directory.add_plugin("sfc", self.sfc)
        directory.add_plugin("flow_classifier", self.classifiers)
        self.follow_registered_kinds()
        self.client, self.server = self.machine(), self.machine()
        self.numbers = iter(range(1, 100))

    def create(self, kind: str, by: Context | None = None, **fields: Any) -> str:
        plugin = self.classifiers if kind == "flow_classifier" else self.sfc
        body = {kind: {"project_id": "p", "name": "", "description": "", **fields}}
        return str(getattr(plugin, f"create_{kind}")(by or get_admin_context(), body)["id"])

    def arm(self, **fields: Any) -> str:
        return self.machine(device_id="firewall", **fields)

    def pair(self, *ports: str, by: Context | None = None, **parameters: Any) -> str:
        ports = ports or (self.arm(), self.arm())
        own = {"correlation": None, "weight": 1, **parameters}
        return self.create(
            "port_pair", by, ingress=ports[0], egress=ports[-1], service_function_parameters=own
        )

    def group(self, *pairs: str, tap_enabled: bool = False, **parameters: Any) -> str:
        fields = {"tap_enabled": tap_enabled, "port_pair_group_parameters": parameters}
        return self.create("port_pair_group", port_pairs=pairs, **fields)

    def chain(self, *groups: str, symmetric: bool = False, **fields: Any) -> str:
        number = next(self.numbers)
        own = {"protocol": "tcp", "destination_port_range_min": number, "destination_port_range_max": number}
        given = {**dict.fromkeys(_OPEN), "logical_source_port": self.client, **own, **fields}
        classifier = self.create("flow_classifier", ethertype="IPv4", l7_parameters={}, **given)
        return self.create(
            "port_chain",
            chain_id=0,
            port_pair_groups=list(groups),
            flow_classifiers=[classifier],
            chain_parameters={"correlation": "mpls", "symmetric": symmetric},
        )

    def steered(self) -> tuple[int, int]:
        """Return the numbers of classifiers and members in Plait."""
        assert self.agree() == []
        assert list(find_faults(self.do(self.store.snapshot(keys.ROOT)).items)) == []
        chains, functions = self.do(self.plait.chains.list()), self.do(self.plait.functions.list())
        return sum(len(each.classifiers) for each in chains), sum(len(each.members) for each in functions)

    def test_chains_follow_the_binding_of_their_ports_and_exchange_their_groups(self) -> None:
        admin, arm = get_admin_context(), self.arm(host="")
        first, second = self.group(self.pair(), self.pair(arm)), self.group(self.pair())
        one, two = self.chain(first), self.chain(second, logical_destination_port=self.server)
        assert self.steered() == (2, 2)
        self.cloud.update("port", arm, **{"binding:host_id": "host2"})
        assert self.steered() == (2, 3)
        for host, count in (("", 1), ("host2", 2)):
            self.cloud.update("port", self.server, **{"binding:host_id": host})
            assert self.steered() == (count, 3)
        for id, group in ((one, self.group()), (two, first), (one, second)):
            self.sfc.update_port_chain(admin, id, {"port_chain": {"port_pair_groups": [group]}})
        assert self.steered() == (2, 3)
        for part in (self.plait.chains, self.plait.functions):
            for each in self.do(part.list()):
                self.do(part.delete(each.id))
        assert self.do(self.audit.settle(self.do(self.audit.differing()))) == {}
        assert self.steered() == (2, 3)
        self.add_router()
        (warning,) = self.agree()
        assert "leave by a gateway" in warning
        self.sfc.update_port_chain(admin, one, {"port_chain": {"name": "renamed"}})
        self.sfc.delete_port_chain(admin, one)
        self.sfc.delete_port_pair_group(admin, second)
        assert self.steered() == (1, 2)

    def test_impossible_requests_are_refused_with_the_reason(self) -> None:
        self.add_router()
        apart = self.cloud.create("network", name="apart")["id"]
        arm, inside = self.arm(), {"destination_ip_prefix": "10.0.0.128/25"}
        used, free, armed = self.group(self.pair()), self.group(self.pair()), self.group(self.pair(arm))
        symmetric = {"symmetric": True, "logical_destination_port": self.server}
        self.chain(used, **symmetric)
        one_port = {"port_pair_group": {"port_pairs": [self.pair(self.arm())]}}
        tenant = Context("user", "other", roles=["member"])
        self.cloud.update("network", self.inside, shared=True)
        for reason, request in {
            "without an NSH header": lambda: self.pair(correlation="nsh"),
            "on a physical network": lambda: self.pair(self.arm(network_id=self.outside)),
            "belongs to another project": lambda: self.pair(self.arm(project_id="other"), by=tenant),
            "can't be passive": lambda: self.group(tap_enabled=True),
            "lb_fields": lambda: self.group(lb_fields=["tcp_src"]),
            "one weight": lambda: self.group(self.pair(), self.pair(weight=2)),
            "one network for all": lambda: self.group(self.pair(), self.pair(self.arm(network_id=apart))),
            "a port is in group": lambda: self.group(self.pair(arm, self.arm())),
            "is in another chain": lambda: self.chain(used, free, **inside),
            "no logical source port": lambda: self.chain(free, logical_source_port=None),
            "own port pairs": lambda: self.chain(armed, logical_source_port=arm),
            "leave by a gateway": lambda: self.chain(free),
            "need a router": lambda: self.chain(self.group(self.pair(self.arm(network_id=apart))), **inside),
            "each classifier's destination port": lambda: self.chain(free, symmetric=True, **inside),
            "give each port pair two": lambda: self.chain(armed, **symmetric),
            "identifies the direction": lambda: self.sfc.update_port_pair_group(
                get_admin_context(), used, one_port
            ),
            "takes one chain": lambda: self.create("service_graph"),
        }.items():
            with pytest.raises(sync.Impossible, match=reason):
                request()
        self.chain(free, **inside)
        assert self.steered()[0] == 2
