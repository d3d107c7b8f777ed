"""Random histories: whatever happens to Neutron, and whoever settles it, Plait has the same in the end."""

import asyncio
import random
from collections.abc import Sequence
from concurrent.futures import Executor, Future
from contextlib import suppress
from typing import Any, ClassVar

import pytest
from neutron.tests.unit.plugins.ml2 import test_plugin as ml2
from neutron_lib.context import get_admin_context
from neutron_lib.exceptions import NeutronException
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory

from plait.intent import audit
from plait.store.api import Committed, Compare, Conflict, Snapshot, Write
from plait.store.memory import MemoryStore
from plait_neutron import sync
from plait_neutron.sync.audit import Audit
from plait_neutron.sync.neutron import Neutron
from plait_neutron.sync.worker import Worker
from tests.unit.neutron_case import Cloud, WithPlait


class Inline(Executor):
    """Runs each call at once, so that a seed decides the order of everything."""

    def submit(self, function: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        try:
            future.set_result(function(*args, **kwargs))
        except BaseException as error:
            future.set_exception(error)
        return future


class Interleaved(MemoryStore):
    """A store whose answers take random turns, so that whoever asks meets the others in every way."""

    def __init__(self, choose: random.Random) -> None:
        super().__init__()
        self._choose = choose

    async def _wait(self) -> None:
        for _ in range(self._choose.randrange(4)):
            await asyncio.sleep(0)

    async def get(self, keys: Sequence[str]) -> Snapshot:
        await self._wait()
        return await super().get(keys)

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        await self._wait()
        return await super().snapshots(prefixes)

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        await self._wait()
        outcome = await super().commit(compares, writes)
        await self._wait()
        return outcome


@pytest.mark.slow
class TestHistories(WithPlait, ml2.Ml2PluginV2TestCase):
    """One cloud, and two servers of which a random one is told of each change."""

    extensions: ClassVar = ["port_security"]
    l3_plugin = "plait_neutron.l3.plugin.PlaitRouterPlugin"

    def test_plait_has_what_neutron_has_whatever_the_order(self) -> None:
        for seed in range(4):
            asyncio.run(self._history(random.Random(seed), changes=60))

    async def _history(self, choose: random.Random, *, changes: int) -> None:
        store, neutron = Interleaved(choose), Neutron(Inline())
        kinds, servers = sync.worker.kinds, [Worker(), Worker()]
        for server in servers:
            server.kinds = kinds
        settler = servers[0].settler(store, neutron)
        for host in self.hosts:
            await settler.plait.hosts.create(host)
        running = [asyncio.create_task(server.run(store, neutron)) for server in servers]
        users = Users(Cloud(self, may_refuse=True), choose)
        for _ in range(changes):
            sync.worker = choose.choice(servers)
            users.change()
            for _ in range(choose.randrange(60)):
                await asyncio.sleep(0)
        async with asyncio.timeout(20):
            while differing := await Audit(settler).differing():  # noqa: ASYNC110 (nothing says that all is done)
                await asyncio.sleep(0.05)
        assert not differing
        for task in running:
            task.cancel()
        await asyncio.wait(running)
        assert await audit(store) == []


_KINDS = [
    *("network", "subnet", "subnet", "security_group", "security_group_rule"),
    *("router", *4 * ["interface"], *3 * ["floatingip"]),
    *("port" for _ in range(8)),
]
"""Each as often as it is changed."""


class Users:
    """Random requests to Neutron's API; some are refused."""

    def __init__(self, cloud: Cloud, choose: random.Random) -> None:
        self._cloud = cloud
        self._choose = choose
        place = {"provider:network_type": "vlan", "provider:physical_network": "physnet1"}
        self._outside = cloud.create("network", name="outside", **{"router:external": True}, **place)["id"]
        cloud.create("subnet", network_id=self._outside, ip_version=4, cidr="203.0.113.0/24")
        self._ids: dict[str, list[str]] = {
            kind: [] for kind in ("network", "subnet", "port", "security_group", "router")
        }

    def change(self) -> None:
        """Make, change or delete something."""
        kind = self._choose.choice(_KINDS)
        if kind == "interface":
            self._change_interface()
            return
        ids = self._ids.setdefault(kind, [])
        what = self._choose.random()
        if not ids or what < 0.4:
            if (fields := getattr(self, f"_{kind}")()) is not None:
                made = self._cloud.create(kind, **fields)
                ids.extend([made["id"]] if "id" in made else [])
        elif what < 0.85 and kind not in ("network", "security_group_rule"):
            self._cloud.update(kind, self._choose.choice(ids), **getattr(self, f"_changed_{kind}")())
        else:
            id = ids.pop(self._choose.randrange(len(ids)))
            if "NeutronError" in self._cloud.delete(kind, id):
                ids.append(id)

    def _change_interface(self) -> None:
        """Put a router on a subnet, or take it off."""
        router, subnet = self._any("router"), self._any("subnet")
        change = "remove_router_interface" if self._choose.random() < 0.2 else "add_router_interface"
        if router is not None and subnet is not None:
            with suppress(NeutronException):
                act = getattr(directory.get_plugin(plugins.L3), change)
                act(get_admin_context(), router, {"subnet_id": subnet})

    def _any(self, kind: str) -> str | None:
        return self._choose.choice(self._ids[kind]) if self._ids[kind] else None

    def _some(self, kind: str) -> list[str]:
        return self._choose.sample(self._ids[kind], self._choose.randrange(min(3, len(self._ids[kind])) + 1))

    def _network(self) -> dict[str, Any]:
        return {"name": "net"}

    def _subnet(self) -> dict[str, Any] | None:
        if (network := self._any("network")) is None:
            return None
        prefix = f"10.0.{self._choose.randrange(8)}.0/24"
        return {"network_id": network, "ip_version": 4, "cidr": prefix}

    def _changed_subnet(self) -> dict[str, Any]:
        return self._choose.choice(
            [
                {"dns_nameservers": [f"192.0.2.{self._choose.randrange(1, 9)}"]},
                {"enable_dhcp": self._choose.random() < 0.5},
                {"gateway_ip": self._choose.choice([None, "192.0.2.1"])},
                {"host_routes": [{"destination": "10.9.0.0/16", "nexthop": "192.0.2.2"}]},
            ]
        )

    def _port(self) -> dict[str, Any] | None:
        if (network := self._any("network")) is None:
            return None
        return {
            "network_id": network,
            "project_id": "p",
            "device_owner": "compute:nova",
            **self._changed_port(),
        }

    def _changed_port(self) -> dict[str, Any]:
        return self._choose.choice(
            [
                {"binding:host_id": self._choose.choice(["host1", "host2", ""])},
                {"binding:host_id": "host1", "security_groups": self._some("security_group")},
                {"binding:host_id": "host2", "port_security_enabled": False, "security_groups": []},
                {"allowed_address_pairs": [{"ip_address": f"10.9.{self._choose.randrange(9)}.0/24"}]},
                {"admin_state_up": self._choose.random() < 0.5},
                {"extra_dhcp_opts": [{"opt_name": "tftp-server", "opt_value": "192.0.2.1"}]},
            ]
        )

    def _router(self) -> dict[str, Any]:
        return {"name": "router", **self._changed_router()}

    def _changed_router(self) -> dict[str, Any]:
        if self._choose.random() < 0.6:
            return {"external_gateway_info": {"network_id": self._outside}}
        next_hop = f"10.0.{self._choose.randrange(8)}.9"
        return self._choose.choice(
            [
                {"external_gateway_info": {"network_id": self._outside, "enable_snat": False}},
                {"external_gateway_info": None},
                {"admin_state_up": self._choose.random() < 0.5},
                {"routes": [{"destination": "10.99.0.0/16", "nexthop": next_hop}]},
            ]
        )

    def _floatingip(self) -> dict[str, Any]:
        return {"floating_network_id": self._outside, **self._changed_floatingip()}

    def _changed_floatingip(self) -> dict[str, Any]:
        return {"port_id": self._any("port")}

    def _security_group(self) -> dict[str, Any]:
        return {"name": "group", "stateful": self._choose.random() < 0.7}

    def _changed_security_group(self) -> dict[str, Any]:
        return {"name": "other", "stateful": self._choose.random() < 0.7}

    def _security_group_rule(self) -> dict[str, Any] | None:
        if (group := self._any("security_group")) is None:
            return None
        rule = {"security_group_id": group, "direction": "ingress", "ethertype": "IPv4"}
        port = self._choose.randrange(1, 50)
        tcp = {"protocol": "tcp", "port_range_min": port, "port_range_max": port + 5}
        return rule | self._choose.choice([tcp, {"remote_group_id": self._any("security_group")}])
