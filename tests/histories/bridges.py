"""The model of dockerd with bridges, and with the requests that replace a network. It has only IPv4.

Rule 1: a disconnected container loses its settings for that network.
Rule 2: a network with an endpoint can't be removed, and a container between two restarts can't be connected.
Rule 3: a bridge gives the lowest free address.

Source: moby, daemon/network.go and container_operations.go; libnetwork/network.go.
"""

import asyncio
import json
from ipaddress import ip_network

from tests.histories.dockerd import Dockerd, Refused

from plait.docker.driver.protocol import GENERIC
from plait.net.http.unix_http import HttpError

_DEFAULTS = {"Driver": "null", "Scope": "local", "IPAM": {"Driver": "default", "Config": []}}
_DEFAULTS |= {"Options": {}, "Labels": {}, "Internal": False, "Attachable": False, "EnableIPv6": False}


class DockerdWithBridges(Dockerd):
    """`changes`: the requests that change something, like "connect web". `before_change` gets each first."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.definitions, self.changes, self.before_change = {}, [], None

    async def add_network(self, name, prefix, driver="bridge", options=None):
        ipam = {"Driver": "plait" if driver == "plait" else "default", "Config": [{"Subnet": prefix}]}
        await self._create({"Name": name, "Driver": driver, "IPAM": ipam, "Options": options or {}})

    async def remove_network(self, name):
        if self._endpoints_in(name):
            raise Refused(f"network {name} has active endpoints")
        id = self.networks.pop(name)
        driver = self.definitions.pop(name)["Driver"]
        if name in self.pools:
            await self.call("ReleasePool", PoolID=self.pools.pop(name))
        if driver == "plait":
            await self.call("DeleteNetwork", NetworkID=id)
        self.emit("network", "destroy", id)

    async def ask(self, method, target, body=b""):
        path = target.partition("?")[0].split("/")[1:]
        if method == "GET":
            async for portion in super().ask(method, target):
                yield portion
            return
        # dockerd finishes a request although its client has gone.
        answer = await asyncio.shield(self._change(path, json.loads(body or b"{}")))
        yield b""
        yield json.dumps(answer).encode()

    listen = ask

    async def _change(self, path, request):
        try:
            match path:
                case ["networks", "create"]:
                    await self._announce(f"create {request.get('Driver', 'null')} {request['Name']}")
                    return {"Id": await self._create(request)}
                case ["networks", network]:
                    await self._announce(f"remove {self._name(network)}")
                    await self.remove_network(self._name(network))
                case ["networks", network, action]:
                    container = self._container(request["Container"])
                    await self._announce(f"{action} {container.name}")
                    if action == "connect":
                        await self._join(container, self._name(network), request.get("EndpointConfig") or {})
                    else:
                        await self._leave(container, network)
                case ["containers", id, action]:
                    container = self._container(id)
                    await self._announce(f"{action} {container.name}")
                    if container.state == "restarting":
                        container.state = "exited"
                    await {"start": self.start, "stop": self.stop}[action](container)
        except Refused as refusal:
            raise HttpError(403, str(refusal)) from None
        return {}

    async def _announce(self, change):
        self.changes.append(change)
        if self.before_change is not None:
            await self.before_change(change)

    async def _create(self, request):
        shown, name = _DEFAULTS | request | {"Id": self.new_id()}, request["Name"]
        if name in self.networks:
            raise Refused(f"network with name {name} already exists")
        pools = [{"Pool": pool["Subnet"]} for pool in shown["IPAM"]["Config"]]
        if shown["IPAM"]["Driver"] == "plait":
            self.pools[name] = (await self.call("RequestPool", **pools[0]))["PoolID"]
        elif any(pool["Pool"] in self.allocated() for pool in pools):
            raise Refused("Pool overlaps with other one on this address space")
        if shown["Driver"] == "plait":
            await self.call(
                "CreateNetwork", NetworkID=shown["Id"], Options={GENERIC: shown["Options"]}, IPv4Data=pools
            )
        self.definitions[name], self.networks[name] = shown, shown["Id"]
        self.emit("network", "create", shown["Id"])
        return shown["Id"]

    def allocated(self):
        """Return the subnets that Docker's own allocator would give to no further network."""
        ipams = [shown["IPAM"] for shown in self.definitions.values() if shown["IPAM"]["Driver"] == "default"]
        return {pool["Subnet"] for ipam in ipams for pool in ipam["Config"]}

    async def _join(self, container, network, settings):
        async with container.lock:
            if container.state == "restarting" or network in container.endpoints:
                raise Refused(f"{container.name} is restarting, or is connected already")
            container.settings[network] = settings
            if container.state == "running":
                await self._connect(container, network)
            container.networks += (network,)

    async def _leave(self, container, network):
        async with container.lock:
            container.networks = tuple(name for name in container.networks if name != network)
            container.settings.pop(network, None)
            if network in container.endpoints:
                await self._delete(container, network, container.endpoints.pop(network))

    async def _connect(self, container, network):
        if network not in self.networks:
            raise Refused(f"network {network} not found")
        if network in self.pools:
            await super()._connect(container, network)
            return
        (pool,) = self.definitions[network]["IPAM"]["Config"]
        gateway, *addresses = map(str, ip_network(pool["Subnet"]).hosts())
        taken = {endpoint["IPAddress"] for endpoint in self._endpoints_in(network).values()}
        taken.update(pool.get("AuxiliaryAddresses", {}).values())
        address = container.fixed_address(network) or next(free for free in addresses if free not in taken)
        if address in taken:
            raise Refused("Address already in use")
        ids = {"NetworkID": self.networks[network], "EndpointID": self.new_id()}
        container.endpoints[network] = ids | {"MacAddress": "", "IPAddress": address, "Gateway": gateway}

    async def _delete(self, container, network, endpoint):
        if network in self.pools:
            await super()._delete(container, network, endpoint)

    async def _answer(self, path):
        match path:
            case ["networks"]:
                return list(self.definitions.values())
            case ["networks", network]:
                name, members = self._name(network), (await super()._answer(path))["Containers"]
                for id, endpoint in self._endpoints_in(name).items():
                    members[id] = endpoint | {"Name": self.containers[id].name}
                return self.definitions[name] | {"Containers": members}
        return await super()._answer(path)

    def _shown(self, container):
        return super()._shown(container) | {"HostConfig": {"NetworkMode": container.network_mode}}

    def _endpoints_in(self, network):
        return {id: c.endpoints[network] for id, c in self.containers.items() if network in c.endpoints}

    def _name(self, network):
        for name, id in self.networks.items():
            if network in (name, id):
                return name
        raise HttpError(404, f"network {network} not found")

    def _container(self, id):
        if id not in self.containers:
            raise HttpError(404, f"no such container: {id}")
        return self.containers[id]
