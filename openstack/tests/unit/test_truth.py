"""Neutron's database is the truth: whatever becomes of Plait's store, an audit puts it right."""

from typing import ClassVar

import pytest
from neutron.plugins.ml2 import models
from neutron.tests.unit.plugins.ml2 import test_plugin as ml2
from neutron_lib.db import api as db_api
from oslo_config import cfg

from plait.intent.networks.qos import QosChange, QosTarget
from plait.model.networks.qos import Qos
from plait_neutron.sync.audit import Audit
from plait_neutron.sync.report import differences
from plait_neutron.sync.settler import Settler
from tests.unit.neutron_case import Cloud, WithPlait, with_settler


class TestTruth(WithPlait, ml2.Ml2PluginV2TestCase):
    """A cloud with QoS policies and trunks, and Plait's store beside it."""

    extensions: ClassVar = ["port_security", "qos"]

    def get_additional_service_plugins(self) -> dict[str, str]:
        return {"qos": "qos", "trunk": "trunk"}

    def setUp(self) -> None:
        super().setUp()
        self.cloud = cloud = Cloud(self)
        self.network = cloud.create("network", name="net")["id"]
        cloud.create("subnet", network_id=self.network, ip_version=4, cidr="10.0.0.0/24")
        self.ports = [self.plugged_in() for _ in range(3)]

    def plugged_in(self, **fields: object) -> str:
        at = {"binding:host_id": "host1", "device_owner": "compute:nova"}
        return str(self.cloud.create("port", network_id=self.network, **at, **fields)["id"])

    def test_the_target_of_a_migration_keeps_the_port_until_nova_gives_up(self) -> None:
        async def work(settler: Settler) -> None:
            ports, audit, id = settler.plait.ports, Audit(settler), self.ports[0]
            self.plugin.update_port(
                self.context, id, {"port": {"binding:profile": {"migrating_to": "host2"}}}
            )
            assert await settler.settle(await audit.differing()) == {}
            assert (await ports.set(id, host="host2")).migration == ("host1", "host2")
            assert await audit.differing() == []

            self.plugin.update_port(self.context, id, {"port": {"binding:profile": {}}})
            assert await settler.settle(await audit.differing()) == {}
            port = await ports.get(id)
            assert (port.host, port.migration) == ("host1", ())

        with_settler(self.hosts, work)

    def test_an_audit_fills_an_empty_store_and_mends_what_others_changed(self) -> None:
        async def work(settler: Settler) -> None:
            plait, audit = settler.plait, Audit(settler)
            kinds = {ref.kind for ref in await audit.differing()}
            assert kinds == {"network", "subnet", "security_group", "port"}
            assert await settler.settle(await audit.differing()) == {}
            assert {port.name for port in await plait.ports.list()} == set(self.ports)
            assert await audit.differing() == []

            await plait.ports.set(self.ports[0], host="host2")
            await plait.ports.delete(self.ports[1])
            self.cloud.delete("port", self.ports[2])
            lines = [line async for line in differences(settler, await audit.differing())]
            assert sorted(lines) == sorted(
                [
                    f'port {self.ports[0]}: host is "host2", should be "host1"',
                    f"port {self.ports[1]}: missing in Plait",
                    f"port {self.ports[2]}: should not be in Plait",
                ]
            )
            await settler.settle(await audit.differing())
            assert [port.host for port in await plait.ports.list()] == ["host1", "host1"]
            assert await audit.differing() == []

            await plait.networks.create("made-by-hand")
            assert await audit.differing() == []

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_a_policy_limits_ports_and_networks_and_its_changes_are_found(self) -> None:
        policy = self.cloud.create("policy", name="slow")["id"]
        self._rule(policy, "bandwidth_limit", max_kbps=1000, direction="egress")
        limited = self.cloud.create("port", network_id=self.network, qos_policy_id=policy)["id"]
        self.cloud.update("port", limited, **{"binding:host_id": "host1"})
        self.cloud.update("network", self.network, qos_policy_id=policy)

        async def work(settler: Settler) -> None:
            plait, audit = settler.plait, Audit(settler)
            await settler.settle(await audit.differing())
            assert (await plait.networks.get(self.network)).qos == Qos(egress_kbit_s=1000)
            assert (await plait.ports.get(limited)).qos == Qos(egress_kbit_s=1000)
            self._rule(policy, "dscp_marking", dscp_mark=10)
            assert {ref.id for ref in await audit.differing()} == {limited, self.network}
            await settler.settle(await audit.differing())
            assert (await plait.ports.get(limited)).qos == Qos(egress_kbit_s=1000, dscp=10)
            await plait.limits.set(QosTarget.PORT, limited, QosChange(dscp=None))
            await settler.settle(await audit.differing())
            assert (await plait.ports.get(limited)).qos == Qos(egress_kbit_s=1000, dscp=10)

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_subports_are_where_their_parent_is(self) -> None:
        parent, child = self.ports[0], self.cloud.create("port", network_id=self.network)["id"]
        place = {"port_id": child, "segmentation_type": "vlan", "segmentation_id": 7}
        trunk = self.cloud.create("trunk", port_id=parent, sub_ports=[place])

        async def work(settler: Settler) -> None:
            plait, audit = settler.plait, Audit(settler)
            await settler.settle(await audit.differing())
            assert await audit.differing() == []
            port = await plait.ports.get(child)
            assert (port.parent, port.vlan, port.host) == ((await plait.ports.get(parent)).id, 7, "host1")
            self.cloud.update("port", parent, **{"binding:host_id": "host2"})
            await settler.settle(await audit.differing())
            assert (await plait.ports.get(child)).host == "host2"
            self.cloud.delete("trunk", trunk["id"])
            await settler.settle(await audit.differing())
            assert child not in {port.name for port in await plait.ports.list()}

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_machines_of_a_driver_that_is_gone_stay_in_the_integration_bridge(self) -> None:
        port, other, unplugged = self.ports
        with db_api.CONTEXT_WRITER.using(self.context) as session:
            for id, driver in ((port, "ovn"), (other, "ovn"), (unplugged, "ovn")):
                session.query(models.PortBindingLevel).filter_by(port_id=id).update({"driver": driver})
            bound = session.query(models.PortBinding)
            bound.filter(models.PortBinding.port_id.in_([port, other])).update({"vif_type": "ovs"})
            bound.filter_by(port_id=unplugged).update({"vif_type": "binding_failed"})

        async def work(settler: Settler) -> None:
            async def plugged() -> dict[str, str | None]:
                await settler.settle(await Audit(settler).differing())
                return {each.name: each.device for each in await settler.plait.ports.list()}

            assert await plugged() == {port: None, other: None}
            cfg.CONF.set_override("mechanism_drivers", ["plait", "ovn"], "ml2")
            assert await plugged() == {}

        with_settler([], work)  # their hosts have no agent of Plait yet

    def _rule(self, policy: str, kind: str, **fields: object) -> None:
        rule = {f"{kind}_rule": fields}
        request = self.new_create_request(f"qos/policies/{policy}/{kind}_rules", rule, as_admin=True)
        answer = request.get_response(self.api)
        assert answer.status_int == 201, answer.text
