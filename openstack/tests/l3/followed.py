"""A small cloud, and a Plait that follows it by events alone, at moments that the test chooses."""
# pytest explains only the asserts of test files.
# ruff: noqa: PT009

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any, ClassVar, TypeVar
from unittest.mock import patch

from neutron.tests.unit.plugins.ml2 import test_plugin as ml2
from neutron_lib.context import get_admin_context
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory
from oslo_config import cfg

from plait.model.entities import Port
from plait.store.memory import MemoryStore
from plait_neutron import sync
from plait_neutron.sync import problems
from plait_neutron.sync.audit import Audit
from plait_neutron.sync.kind import Ref
from plait_neutron.sync.neutron import Neutron
from plait_neutron.sync.problems import Problems
from plait_neutron.sync.queue import PATIENCE
from plait_neutron.sync.report import differences, reason
from plait_neutron.sync.worker import Worker
from tests.l3.transactions import ended_by_outermost_session
from tests.unit.neutron_case import Cloud, WithPlait
from tests.unit.test_histories import Inline

T = TypeVar("T")


class Told(Worker):
    """Keeps what it has to settle."""

    def __init__(self) -> None:
        super().__init__()
        self.refs: list[Ref] = []

    def changed(self, refs: Iterable[Ref]) -> None:
        self.refs.extend(refs)


class Followed(WithPlait, ml2.Ml2PluginV2TestCase):
    """The external network 203.0.113.0/24, and 10.0.0.0/24 inside; Neutron chooses from .100 on."""

    extensions: ClassVar = ["port_security"]
    l3_plugin = "plait_neutron.l3.plugin.PlaitRouterPlugin"

    def get_additional_service_plugins(self) -> dict[str, str]:
        forwarding = "plait_neutron.l3.port_forwarding_plugin.PlaitPortForwardingPlugin"
        return {"revisions": "revisions", "forwarding": forwarding, "trunk": "trunk"}

    def setUp(self) -> None:
        super().setUp()
        self.enterContext(ended_by_outermost_session(self.engine))
        cfg.CONF.set_override("agent_down_time", 3600)  # No heartbeats are sent here.
        self.told = Told()
        self.told.kinds = sync.worker.kinds
        self.enterContext(patch.object(sync, "worker", self.told))
        self.enterContext(patch.object(problems, "TTL_S", 3600.0))  # The lease is not renewed here.
        self._runner = self.enterContext(asyncio.Runner())
        self.store = MemoryStore()
        self.problems = Problems(self.store, "openstack")
        self.follow_registered_kinds()
        for host in self.hosts:
            self.do(self.plait.hosts.create(host))
        self.cloud, self.l3 = Cloud(self), directory.get_plugin(plugins.L3)
        place = {"provider:network_type": "vlan", "provider:physical_network": "physnet1"}
        self.outside = self.cloud.create("network", name="outside", **{"router:external": True}, **place)[
            "id"
        ]
        self.inside = self.cloud.create("network", name="inside")["id"]
        self.external = self.add_subnet(self.outside, "203.0.113")
        self.subnet_id = self.add_subnet(self.inside, "10.0.0")

    def follow_registered_kinds(self) -> None:
        self.settler = self.told.settler(self.store, Neutron(Inline()), self.problems)
        self.plait, self.audit = self.settler.plait, Audit(self.settler)

    def do(self, work: Coroutine[None, None, T]) -> T:
        return self._runner.run(work)

    def add_subnet(self, network: str, first: str) -> str:
        pools = [{"start": f"{first}.100", "end": f"{first}.199"}]
        fields = {"ip_version": 4, "cidr": f"{first}.0/24", "allocation_pools": pools}
        return str(self.cloud.create("subnet", network_id=network, **fields)["id"])

    def add_router(self) -> str:
        """Create a router between the inside network and the external one."""
        router = self.cloud.create("router", name="edge", external_gateway_info={"network_id": self.outside})
        self.l3.add_router_interface(get_admin_context(), router["id"], {"subnet_id": self.subnet_id})
        return str(router["id"])

    def machine(self, *addresses: str, pairs: Iterable[str] = (), host: str = "host1", **more: Any) -> str:
        fields = {"network_id": self.inside, "device_owner": "compute:nova", "binding:host_id": host}
        fields |= {"fixed_ips": [{"ip_address": each} for each in addresses]} if addresses else {}
        shared = [{"ip_address": each} for each in pairs]
        return str(self.cloud.create("port", allowed_address_pairs=shared, **fields | more)["id"])

    def in_plait(self, port: str) -> Port:
        return self.do(self.plait.ports.get(port))

    def follow(self) -> dict[Ref, str]:
        """Settle what events have named, with a worker's first retries. Return the lasting failures."""
        failures: dict[Ref, Exception] = {}
        for _ in range(PATIENCE):
            refs, self.told.refs = {*self.told.refs, *failures}, []
            failures = self.do(self.settler.settle(refs))
        return {ref: reason(error) for ref, error in failures.items()}

    def agree(self) -> list[str]:
        """Assert that events alone make both sides equal. Return the warnings of `plait status`."""
        fresh = Audit(self.settler)
        self.assertEqual(set(self.do(fresh.differing())), set(self.do(self.audit.differing())))
        self.assertEqual(fresh.left_out, self.audit.left_out)
        self.assertEqual({}, self.follow())

        async def check() -> list[str]:
            return [line async for line in differences(self.settler, await fresh.differing())]

        self.assertEqual([], self.do(check()))
        self.assertEqual(fresh.left_out, self.do(self.problems.read()))
        return [note.text for note in fresh.left_out.values()]
