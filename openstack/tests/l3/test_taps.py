"""Tap services and tap mirrors follow their ports, and the API refuses those that Plait can't copy."""

from typing import Any
from unittest.mock import patch

import pytest
from neutron.services import service_base
from neutron_lib import exceptions
from neutron_lib.context import Context, get_admin_context
from neutron_taas.services.taas.taas_plugin import TaasPlugin
from neutron_taas.services.taas.tap_mirror_plugin import TapMirrorPlugin

from plait.intent import Intent
from plait.model.numbers import vnis
from plait_neutron import sync
from plait_neutron.sync.unsupported import unsupported
from plait_neutron.taas.driver import PlaitTaasDriver
from tests.l3.followed import Followed


@pytest.mark.slow
class TestTaps(Followed):
    def setUp(self) -> None:
        super().setUp()
        self.enterContext(patch.dict(self.told.kinds))
        with patch.object(service_base, "load_drivers", lambda _, of: ({"": PlaitTaasDriver(of)}, "")):
            self.taas, self.mirrors = TaasPlugin(), TapMirrorPlugin()
        self.follow_registered_kinds()
        self.source, self.target = self.machine(), self.machine()
        fields = {"tenant_id": "p", "name": "", "description": "", "port_id": self.target}
        self.service = self.taas.create_tap_service(get_admin_context(), {"tap_service": fields})["id"]

    def flow(self, source: str, direction: str = "IN", by: Context | None = None, **more: Any) -> str:
        fields = {"tenant_id": "p", "name": "", "description": "", "tap_service_id": self.service}
        fields |= {"source_port": source, "direction": direction, "vlan_filter": None, **more}
        return str(self.taas.create_tap_flow(by or get_admin_context(), {"tap_flow": fields})["id"])

    def mirror(self, kind: str = "gre", to: str = "192.0.2.9", **directions: int) -> str:
        fields = {"project_id": "p", "port_id": self.source, "mirror_type": kind, "remote_ip": to}
        body = {"tap_mirror": {**fields, "directions": directions}}
        return str(self.mirrors.create_tap_mirror(get_admin_context(), body)["id"])

    def copied(self) -> list[tuple[str, int]]:
        assert self.agree() == []
        return sorted((each.direction, len(each.sources)) for each in self.do(self.plait.mirrors.list()))

    def test_mirrors_follow_tap_flows_and_the_binding_of_their_ports(self) -> None:
        admin, later = get_admin_context(), self.machine(host="")
        first, waiting = self.flow(self.source), self.flow(later)
        assert self.copied() == [("ingress", 1)]
        assert [self.taas.get_tap_flow(admin, id)["status"] for id in (first, waiting)] == ["ACTIVE", "DOWN"]
        self.cloud.update("port", later, **{"binding:host_id": "host2"})
        assert self.copied() == [("ingress", 2)]
        self.flow(self.source, "OUT")
        assert self.copied() == [("both", 1), ("ingress", 1)]
        self.taas.delete_tap_flow(admin, first)
        self.mirror(IN=7, OUT=7)
        assert self.copied() == [("both", 1), ("egress", 1), ("ingress", 1)]
        assert unsupported(admin) == []
        for each in self.do(self.plait.mirrors.list()):
            self.do(self.plait.mirrors.delete(each.id))
        assert self.do(self.audit.settle(self.do(self.audit.differing()))) == {}
        assert len(self.copied()) == 3
        self.cloud.delete("port", self.source)
        assert self.copied() == [("ingress", 1)]
        del self.told.kinds["tap_service"]
        assert [each.partition(":")[0] for each in unsupported(admin)] == ["tap flows"]

    def test_a_router_of_an_older_store_keeps_its_low_vni_against_a_gre_key(self) -> None:
        router = self.add_router()
        self.do(Intent(self.store, project="openstack", vnis=vnis(7, 7)).routers.create(router))
        assert self.agree() == []
        self.mirror(IN=7)
        (failure,) = self.follow().values()
        assert "VNI 7 is taken by router" in failure
        assert self.do(self.plait.routers.get(router)).vni == 7

    def test_impossible_requests_are_refused_with_the_reason(self) -> None:
        self.mirror(IN=1, OUT=2)
        self.mirror("erspanv1", IN=3, OUT=4)
        in_vxlan = {"name": "", "provider:network_type": "vxlan"}
        self.cloud.create("network", **in_vxlan, **{"provider:segmentation_id": 50})
        tenant, foreign = Context("user", "p", roles=["member"]), self.machine(project_id="other")
        for reason, request in {
            "filter copies by VLAN": lambda: self.flow(self.source, vlan_filter="7"),
            "port of its tap service": lambda: self.flow(self.target),
            "belongs to another project": lambda: self.flow(foreign, by=tenant),
            "more than 4 mirrors": lambda: self.flow(self.source),
            "100000 is reserved": lambda: self.mirror(IN=100000),
            "200000 is reserved": lambda: self.mirror(IN=200000),
            "key 50 is in use": lambda: self.mirror(IN=50),
            "key 0 is out of range": lambda: self.mirror(IN=0),
            "session 1024": lambda: self.mirror("erspanv1", IN=1024),
            "not the address of another machine": lambda: self.mirror(to="127.0.0.1", IN=9),
        }.items():
            with pytest.raises(sync.Impossible, match=reason):
                request()
        with pytest.raises(exceptions.PortNotFound):
            self.flow("0" * 36)
        with pytest.raises(AssertionError, match="GRE key of a tap mirror"):
            self.cloud.create("network", **in_vxlan, **{"provider:segmentation_id": 2})
        assert len(self.copied()) == 4
