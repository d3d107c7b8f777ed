"""Neutron in the test's process, with Plait's mechanism driver and a database in memory."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, ClassVar, TypeVar

from neutron.common import config as neutron_config
from neutron.conf.plugins.ml2 import config as ml2_config
from neutron.conf.plugins.ml2.drivers import driver_type
from neutron_lib.context import get_admin_context
from neutron_lib.plugins import directory
from oslo_config import cfg

from plait.intent import Intent
from plait.intent.cluster.host_states import HostState
from plait.model.codec import encode
from plait.model.entities import Host, LiveHost
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore
from plait_neutron import sync
from plait_neutron.config import project_types_option
from plait_neutron.ml2.agents import agent_of
from plait_neutron.sync.audit import Audit
from plait_neutron.sync.neutron import Neutron
from plait_neutron.sync.report import reason
from plait_neutron.sync.settler import Settler

T = TypeVar("T")


def agent(host: str, *uplinks: str) -> dict[str, Any]:
    """Return the agent, as Neutron gets it, of a host with these uplinks."""
    live = LiveHost(name=host, vtep="192.0.2.1", uplinks=uplinks)
    return agent_of(HostState(host=Host(name=host), live=live))


async def appear(plait: Intent, host: str, *uplinks: str) -> None:
    """Write the record of a running agent with these uplinks."""
    live = LiveHost(name=host, vtep="192.0.2.1", uplinks=uplinks)
    await plait.store.commit((), [Put(keys.host(host), encode(live))])


class WithPlait:
    """To be mixed into Neutron's test cases. Networks are in tunnels by default, and `hosts` have agents.

    `extensions` are ML2's extension drivers.
    """

    _mechanism_drivers: ClassVar = ["plait"]
    network_types = ("vxlan",)
    extensions: ClassVar[list[str]] = []
    hosts: ClassVar = ["host", "host1", "host2", "host3"]

    def setUp(self, *args: Any, **kwargs: Any) -> None:
        neutron_config.register_common_config_options()
        ml2_config.register_ml2_plugin_opts()
        driver_type.register_ml2_drivers_vxlan_opts()
        cfg.CONF.set_override(project_types_option(), self.network_types, "ml2")
        cfg.CONF.set_override("vni_ranges", ["100000:100999"], "ml2_type_vxlan")
        cfg.CONF.set_override("extension_drivers", self.extensions, "ml2")
        cfg.CONF.set_override("mechanism_drivers", self._mechanism_drivers, "ml2")
        for changes in ("status", "data"):
            cfg.CONF.set_override(f"notify_nova_on_port_{changes}_changes", False)
        super().setUp(*args, **kwargs)
        for host in self.hosts:
            there = agent(host, "physnet1", "physnet2")
            directory.get_plugin().create_or_update_agent(get_admin_context(), there)


class Carried(WithPlait):
    """As `WithPlait`. After each test Plait receives all that the test left in Neutron, and refuses none."""

    def tearDown(self) -> None:
        async def carry(settler: Settler) -> None:
            failures = await settler.settle(await Audit(settler).differing())
            assert not failures, "; ".join(f"{ref.kind}: {reason(error)}" for ref, error in failures.items())

        with_settler(self.hosts, carry)
        super().tearDown()


class Cloud:
    """Requests to the API of a test case, by an administrator. Each returns what the answer has.

    `may_refuse`: also a refusal, which is a failure otherwise.
    """

    def __init__(self, case: Any, *, may_refuse: bool = False) -> None:
        self._case = case
        self._may_refuse = may_refuse

    def create(self, kind: str, **fields: Any) -> dict[str, Any]:
        body = {kind: {"project_id": "p", **fields}}
        return self._request(self._case.new_create_request, kind, body)

    def update(self, kind: str, id: str, **fields: Any) -> dict[str, Any]:
        return self._request(self._case.new_update_request, kind, {kind: fields}, id)

    def delete(self, kind: str, id: str) -> dict[str, Any]:
        return self._request(self._case.new_delete_request, kind, id)

    def _request(self, request: Any, kind: str, *arguments: Any) -> dict[str, Any]:
        collection = _COLLECTIONS.get(kind, kind.replace("_", "-") + "s")
        answer = request(collection, *arguments, as_admin=True).get_response(self._case.api)
        assert answer.status_int < (500 if self._may_refuse else 400), answer.text
        found: dict[str, Any] = answer.json if answer.body else {}
        return found.get(kind, found)


_COLLECTIONS = {"policy": "qos/policies"}


def with_settler(hosts: list[str], work: Callable[[Settler], Coroutine[None, None, T]]) -> T:
    """Run `work` with an empty Plait that knows these hosts."""

    async def run() -> T:
        with ThreadPoolExecutor(1) as executor:
            settler = sync.worker.settler(MemoryStore(), Neutron(executor))
            for host in hosts:
                await settler.plait.hosts.create(host)
            return await work(settler)

    return asyncio.run(run())
