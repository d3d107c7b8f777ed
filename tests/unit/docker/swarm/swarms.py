"""A swarm as Docker 28's API shows it, and agents without a switch beside it."""

import asyncio
import json
from collections.abc import AsyncGenerator
from typing import Any
from urllib.parse import unquote

from tests.unit.frontends.sites import site_of

from plait.agent.frontend import Site
from plait.agent.options.config import Config
from plait.docker.driver.plugin import DockerPlugin
from plait.docker.swarm.setup import PLUGIN
from plait.frontends.attachments import Attachments
from plait.net.docker.engine import DockerEngine
from plait.net.http.unix_http import HttpError
from plait.store.memory import MemoryStore

NETWORK, PREFIX = "n" * 25, "10.0.0.0/24"
POOL = f"swarm:{PREFIX}"


class Swarm:
    """Its leader is h1, and h2 is a worker."""

    def __init__(self) -> None:
        self.store = MemoryStore()
        self.services: dict[str, Any] = {}
        self.tasks: list[Any] = []
        self.pools = {"DefaultAddrPool": ["10.0.0.0/8"], "SubnetSize": 24}
        ipam = {"Config": [{"Subnet": PREFIX, "Gateway": "10.0.0.1"}]}
        named = {"Id": NETWORK, "Name": "s_back", "Options": {"plait.network": "back"}}
        self.networks = [named | {"Scope": "swarm", "Driver": PLUGIN, "IPAM": ipam}]

    def serve(self, name: str, address: str, *aliases: str, labels: dict[str, str] | None = None) -> None:
        template = {"Networks": [{"Target": NETWORK, "Aliases": aliases}]}
        spec = {"Name": name, "Labels": labels, "TaskTemplate": template}
        self.services[name] = {
            "ID": name,
            "Spec": spec | {"EndpointSpec": {"Mode": "vip" if address else "dnsrr"}},
            "Endpoint": {"VirtualIPs": [{"NetworkID": NETWORK, "Addr": f"{address}/24"}] if address else []},
        }

    def add_task(self, service: str, state: str, *addresses: str, error: str = "") -> None:
        slot, status = len(self.tasks) + 1, {"State": state, "Err": error}
        ends = [{"Network": {"ID": NETWORK}, "Addresses": [f"{address}/24" for address in addresses]}]
        self.tasks.append(
            {
                "ID": f"t{slot}",
                "ServiceID": service,
                "Slot": slot,
                "Status": status,
                "NetworksAttachments": ends,
            }
        )


class Node:
    """`orders`: the requests by which its agent has changed Docker."""

    def __init__(self, swarm: Swarm, host: str, monkeypatch: Any) -> None:
        self.swarm, self.id, self.is_enabled, self.orders = swarm, host, True, list[str]()
        monkeypatch.setattr(Site, "docker_engine", lambda site: DockerEngine(self.listen, self))
        self.site = site_of(Config(host=host), swarm.store)
        self.attachments = Attachments(self.site)
        self.plugin = DockerPlugin(self.site, self.attachments)
        self.queue = self.attachments.containers.queue
        self.has_plugin = True
        self.stops_during_info = self._has_stopped = False
        self.faults: dict[str, Any] = {}
        monkeypatch.setattr(
            self.site.engine.faults, "replace", lambda by, found: self.faults.update({by: [*found]})
        )

    @property
    def problems(self) -> str:
        return " ".join(problem.text for found in self.faults.values() for problem in found)

    async def listen(self, method: str, target: str, body: bytes = b"") -> AsyncGenerator[bytes, None]:
        path, swarm = unquote(target.partition("?")[0]), self.swarm
        if self._has_stopped:
            raise FileNotFoundError
        if self.stops_during_info and path == "/info":
            self.id, self._has_stopped = "", True
        if method != "GET":
            self.orders.append(f"{method} {path}")
            return
        plugin = {
            "Name": PLUGIN,
            "Enabled": self.is_enabled,
            "Config": {"Interface": {"Socket": "plait.sock"}},
        }
        answers: dict[str, Any] = {
            "/plugins": [plugin] if self.has_plugin else [],
            "/info": {"Swarm": {"NodeID": self.id, "ControlAvailable": self.id == "h1"}},
        }
        if self.id == "h1":
            answers |= {
                "/swarm": {"ID": "s1", **swarm.pools},
                "/services": [*swarm.services.values()],
                "/tasks": swarm.tasks,
            }
            answers["/nodes"] = [{"ID": "h1", "ManagerStatus": {"Leader": True}}, {"ID": "h2"}]
            answers["/networks"] = swarm.networks
            answers |= {f"/networks/{network['Id']}": network for network in swarm.networks}
        if path not in answers:
            raise HttpError(503 if path == "/swarm" else 404, "there is none")
        yield json.dumps(answers[path]).encode()

    async def follow(self, now: float = 0) -> None:
        """Survey the swarm, and do all work that follows. Nothing here waits for more than the loop."""
        await self.site.own.refresh()
        await self.plugin.parts.swarm.survey(now)
        for _ in range(1500):
            await asyncio.sleep(0)
            if not self.queue._is_due:
                return

    async def call(self, call: str, **request: Any) -> dict[str, Any]:
        return json.loads((await self.plugin.answer_swarm(f"/{call}", json.dumps(request).encode())).body)

    async def request(self, address: str = "", pool: str = POOL) -> str:
        """Return the address that the leader gets, or the refusal."""
        reply = await self.call("IpamDriver.RequestAddress", PoolID=pool, Address=address)
        return reply.get("Error") or reply["Address"].partition("/")[0]

    def lose_store(self) -> None:
        self.site.own.replica._set_outage("etcd is down")
        self.site.own.replica._answers.set()  # Calls fail without their wait.
