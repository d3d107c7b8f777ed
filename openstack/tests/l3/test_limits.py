"""QoS policies reach all that inherit them by events alone, with the precedence of ML2/OVN."""

from typing import Any

import pytest
from neutron_lib.context import get_admin_context
from neutron_lib.plugins import directory

from plait.model.networks.qos import Qos
from tests.l3.followed import Followed


class TestLimits(Followed):
    extensions = ["port_security", "qos"]  # noqa: RUF012

    def get_additional_service_plugins(self) -> dict[str, str]:
        return {**super().get_additional_service_plugins(), "qos": "qos"}

    def rule(self, action: str, kind: str, *ids: str, **fields: object) -> Any:
        method = getattr(directory.get_plugin("QOS"), f"{action}_policy_{kind}_rule")
        return method(get_admin_context(), *ids, *([{f"{kind}_rule": fields}] if fields else []))

    def policy(self, kbit_s: int) -> tuple[str, str]:
        """Return the ids of a policy and of its rule."""
        id = self.cloud.create("policy", name=f"{kbit_s} kbit/s")["id"]
        fields = {"max_kbps": kbit_s, "max_burst_kbps": 0, "direction": "ingress"}
        return id, self.rule("create", "bandwidth_limit", id, **fields)["id"]

    def limits(self) -> list[Qos | None]:
        """Return the limits of the routers, Neutron's own first, and of the floating IPs."""
        assert self.agree() == []
        routers = sorted(self.do(self.plait.routers.list()), key=lambda each: each.name.startswith("gateway"))
        return [each.qos for each in (*routers, *self.do(self.plait.floating.list()))]

    def rates(self) -> list[int | None]:
        return [qos and qos.ingress_kbit_s for qos in self.limits()]

    def gateway(self, router: str, policy: str | None) -> None:
        wanted = {"network_id": self.outside, "qos_policy_id": policy}
        made = self.cloud.update("router", router, external_gateway_info=wanted)
        assert made["external_gateway_info"].get("qos_policy_id") == policy

    def test_a_networks_policy_reaches_the_routers_and_floating_ips_that_exist(self) -> None:
        self.add_router()
        self.cloud.create("floatingip", floating_network_id=self.outside, port_id=self.machine())
        policy, rule = self.policy(1000)
        assert self.rates() == [None, None]
        self.cloud.update("network", self.outside, qos_policy_id=policy)
        assert self.rates() == [1000, 1000]
        self.rule("update", "bandwidth_limit", rule, policy, max_kbps=3000)
        self.rule("create", "dscp_marking", policy, dscp_mark=10)
        assert self.limits() == 2 * [Qos(ingress_kbit_s=3000, dscp=10)]
        self.rule("delete", "bandwidth_limit", rule, policy)
        assert self.limits() == 2 * [Qos(dscp=10)]
        self.cloud.update("network", self.outside, qos_policy_id=None)
        assert self.limits() == [None, None]

    @pytest.mark.slow
    def test_a_gateways_own_policy_replaces_its_networks(self) -> None:
        router, (inherited, _), (own, rule) = self.add_router(), self.policy(1000), self.policy(2000)
        self.cloud.update("network", self.outside, qos_policy_id=inherited)
        further = {"router": {"external_gateways": [{"network_id": self.outside}]}}
        self.l3.add_external_gateways(get_admin_context(), router, further)
        assert self.rates() == [1000, 1000]
        self.gateway(router, own)
        assert self.rates() == [2000, 1000]
        self.rule("update", "bandwidth_limit", rule, own, max_kbps=3000)
        assert self.rates() == [3000, 1000]
        self.rule("delete", "bandwidth_limit", rule, own)
        assert self.rates() == [None, 1000]
        self.gateway(router, None)
        assert self.rates() == [1000, 1000]

    @pytest.mark.slow
    def test_a_router_begins_with_its_gateways_policy_and_loses_it_with_the_gateway(self) -> None:
        gateway = {"network_id": self.outside, "qos_policy_id": self.policy(2000)[0]}
        router = self.cloud.create("router", name="edge", external_gateway_info=gateway)["id"]
        assert self.rates() == [2000]
        self.cloud.update("router", router, external_gateway_info={})
        assert self.limits() == [None]

    @pytest.mark.slow
    def test_a_ports_policy_without_rules_frees_it_of_its_networks(self) -> None:
        self.cloud.update("network", self.inside, qos_policy_id=self.policy(1000)[0])
        own, rule = self.policy(2000)
        port = self.machine(qos_policy_id=own)
        assert self.agree() == []
        self.rule("delete", "bandwidth_limit", rule, own)
        assert self.agree() == []
        assert self.in_plait(port).qos == Qos()
