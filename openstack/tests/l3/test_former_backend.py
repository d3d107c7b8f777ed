"""The routers and agents that ML2/OVS leaves in Neutron's database, and the findings of the hosts."""

import asyncio
from datetime import datetime
from unittest.mock import patch

import pytest
from neutron.db.models.agent import Agent
from neutron.db.models.l3 import RouterPort
from neutron.db.models.l3_attrs import RouterExtraAttributes
from neutron.db.models_v2 import Port
from neutron_lib import constants
from neutron_lib.context import get_admin_context
from neutron_lib.db import api as db_api
from neutron_lib.exceptions import ServicePortInUse
from neutron_lib.exceptions.l3 import RouterInUse
from neutron_lib.plugins import directory

from plait.doctor import self_checks
from plait.model.codec import encode
from plait.model.entities import Health, Problem
from plait.store import keys
from plait.store.api import Put
from plait_neutron.ml2.agents import AGENT_TYPE
from plait_neutron.sync import former_backend
from tests.l3.followed import Followed
from tests.unit.neutron_case import appear

HA, DVR = constants.DEVICE_OWNER_HA_REPLICATED_INT, constants.DEVICE_OWNER_DVR_INTERFACE


class TestFormerBackend(Followed):
    def former_router(self, owner: str, **attributes: object) -> tuple[str, str]:
        """Return a router and its interface, as ML2/OVS has stored them."""
        admin, router = get_admin_context(), self.add_router()
        with db_api.CONTEXT_WRITER.using(admin) as session:
            interface = (
                session.query(RouterPort).filter_by(port_type=constants.DEVICE_OWNER_ROUTER_INTF).one()
            )
            interface.port_type, port = owner, interface.port_id
            session.query(Port).filter_by(id=port).update({"device_owner": owner})
            session.query(RouterExtraAttributes).update(attributes)
        return router, port

    def ports_inside(self) -> list[str]:
        ports = directory.get_plugin().get_ports(get_admin_context(), {"network_id": [self.inside]})
        return [port["device_owner"] for port in ports]

    async def first_notes(self) -> list[tuple[bool, str]]:
        duty = asyncio.create_task(former_backend.report_former_agents(self.plait, self.settler.neutron))
        while not (notes := await self.problems.read()) and not duty.done():  # noqa: ASYNC110
            await asyncio.sleep(0)
        duty.cancel()
        return [(note.is_notice, note.text.partition(":")[0]) for note in notes.values()]

    def test_an_ha_router_loses_an_interface_and_gets_one_that_ml2_ovs_would_accept(self) -> None:
        admin, (router, port) = get_admin_context(), self.former_router(HA, ha=True, ha_vr_id=7)
        self.l3.remove_router_interface(admin, router, {"port_id": port})
        self.l3.add_router_interface(admin, router, {"subnet_id": self.subnet_id})
        assert self.ports_inside() == [HA]
        assert self.agree() == []

    def test_a_router_of_ovn_gets_plain_interfaces(self) -> None:
        admin, (router, port) = get_admin_context(), self.former_router("network:router_interface", ha=True)
        self.l3.remove_router_interface(admin, router, {"port_id": port})
        self.l3.add_router_interface(admin, router, {"subnet_id": self.subnet_id})
        assert self.ports_inside() == [constants.DEVICE_OWNER_ROUTER_INTF]

    def test_a_distributed_router_guards_its_interface_and_loses_it(self) -> None:
        admin, (router, port) = get_admin_context(), self.former_router(DVR, distributed=True)
        with pytest.raises(RouterInUse):
            self.l3.delete_router(admin, router)
        with pytest.raises(ServicePortInUse):
            directory.get_plugin().delete_port(admin, port)
        self.l3.remove_router_interface(admin, router, {"subnet_id": self.subnet_id})
        assert self.ports_inside() == []
        assert self.agree() == []

    def test_former_agents_are_named_once_plait_runs_and_then_their_ports(self) -> None:
        admin, core = get_admin_context(), directory.get_plugin()
        port = self.cloud.create(
            "port", network_id=self.outside, device_owner=constants.DEVICE_OWNER_AGENT_GW
        )
        for kind, host in (("L3 agent", "host1"), ("L3 agent", "waiting"), ("NIC Switch agent", "host1")):
            core.create_or_update_agent(
                admin, {"agent_type": kind, "host": host, "binary": "b", "topic": "t"}
            )
        former, waiting = (
            core.get_agents(admin, {"agent_type": ["L3 agent"], "host": [host]})[0]["id"]
            for host in ("host1", "waiting")
        )

        def remedies() -> set[str]:
            return {line.rpartition(": ")[2] for line in former_backend.in_neutron(admin)}

        assert remedies() == {f"openstack network agent delete {former}"}
        assert self.do(self.first_notes()) == [(True, "Neutron still has 1 record of them")]
        with db_api.CONTEXT_WRITER.using(admin) as session:
            session.query(Agent).filter_by(id=waiting).update({"heartbeat_timestamp": datetime(2020, 1, 1)})
        assert remedies() == {f"openstack network agent delete {id}" for id in (former, waiting)}
        for id in (former, waiting):
            core.delete_agent(admin, id)
        assert remedies() == {f"openstack port delete {port['id']}"}
        for agent in core.get_agents(admin, {"agent_type": [AGENT_TYPE]}):
            core.delete_agent(admin, agent["id"])
        assert remedies() == set()
        assert former_backend.notice(admin) is None

    def test_the_notice_ends_soon_after_the_last_former_agent(self) -> None:
        admin, core = get_admin_context(), directory.get_plugin()
        former = {"agent_type": "L3 agent", "host": "host1", "binary": "b", "topic": "t"}
        core.create_or_update_agent(admin, former)

        async def delete_agent() -> None:
            duty = asyncio.create_task(former_backend.report_former_agents(self.plait, self.settler.neutron))
            while not await self.problems.read():  # noqa: ASYNC110
                await asyncio.sleep(0)
            core.delete_agent(admin, core.get_agents(admin, {"agent_type": ["L3 agent"]})[0]["id"])
            while await self.problems.read():  # noqa: ASYNC110
                await asyncio.sleep(0)
            duty.cancel()

        with patch.object(former_backend, "_WITH_NOTICE_S", 0.0):
            self.do(asyncio.wait_for(delete_agent(), 20))

    def test_the_findings_of_hosts_about_their_former_back_end_are_named(self) -> None:
        assert former_backend.CHECK in self_checks.CHECKS
        problems = tuple(
            Problem(kind="host", name="host1", text=f"found by {check}", check=check)
            for check in ("disk", former_backend.CHECK)
        )
        self.do(appear(self.plait, "host1"))
        self.do(
            self.store.commit(
                (), [Put(keys.health("host1"), encode(Health(host="host1", problems=problems)))]
            )
        )
        assert self.do(former_backend.on_hosts(self.plait)) == ["host host1: found by former-backend"]
