"""A model of dockerd and of its host's links, which calls the real plugin in virtual time.

It has the properties that the plugin depends on: an inspection waits for the container's lock and the list
does not, a dockerd that boots answers nothing, and a call that got no answer fails the start.
It holds a network's lock from `RequestAddress` to the end of `CreateEndpoint`.
Source: moby, daemon/start.go, container_operations.go, libnetwork/network.go and endpoint.go.

Docker 29 differs from earlier versions by these rules:

Rule 1: if `Join` or `ProgramExternalConnectivity` fails, that network leaves the container's settings, and
the others stay (`connectToNetwork`).
Rule 2: after a restart with `live-restore`, the plugin gets no call about the external connectivity of older
endpoints. A `connect` that needs one fails, and a `disconnect` succeeds (`nwEndpoints` in drivers/remote).
Rule 3: a subnet like 0.0.0.0/24 asks for any prefix of that length. `RequestPool` gets it unchanged, and the
network has the prefix of the answer (ipams/remote).
Rule 4: `RequestAddress` has the container's name (`createEndpoint`).
"""

import asyncio
import json
from collections import Counter, defaultdict
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import parse_qs, unquote

from plait.docker.driver.protocol import GENERIC, MAC, PUBLISHED
from plait.net.devices.host_links import HostLinks
from plait.net.devices.links import LinkUnusable
from plait.net.http.unix_http import HttpError

PLAIN_IMAGE = "sha256:" + "0" * 64


class Refused(Exception):
    """The plugin has refused a call, or has not answered it."""


class Links(HostLinks):
    """`docker`: the model that has the containers' ends of the links, and their routes."""

    def __init__(self, docker=None):
        self.devices, self.docker = {}, docker

    async def exists(self, device):
        if device.startswith("c"):
            return f"p{device[1:]}" in self.devices and device not in self.docker.plugged()
        return device in self.devices

    async def default_gateways(self, sandbox):
        return dict(self.docker.routes.get(sandbox, {}))

    async def add_default_route(self, sandbox, gateway):
        self.docker.routes.setdefault(sandbox, {})[6 if ":" in gateway else 4] = gateway

    async def make_veth(self, device, interface, alias, namespace, offload, mtu_bytes):
        self.devices[device] = alias
        await asyncio.sleep(0.005)

    async def set_alias(self, device, alias):
        if device not in self.devices:
            raise LinkUnusable(f"{device} is gone")
        self.devices[device] = alias

    async def set_mtu(self, interface, mtu_bytes): ...

    async def remove(self, device):
        await asyncio.sleep(0.02)
        return self.devices.pop(device, None) is not None

    async def aliases(self, prefix):
        return dict(self.devices)

    async def reached(self):
        return []

    @contextmanager
    def watching(self, on_removed):
        self._on_removed = on_removed
        yield

    def delete(self, device):
        """Delete a link as another program does."""
        del self.devices[device]
        self._on_removed([device])


@dataclass
class Container:
    """`networks`: those in its settings. `network_mode`: the one that it was created in.

    `settings`: the options of `docker network connect`, by network.
    """

    id: str
    name: str
    labels: dict
    networks: tuple
    network_mode: str
    published: int = 0
    state: str = "created"
    error: str = ""
    sandbox: str = ""
    endpoints: dict = field(default_factory=dict)
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    settings: dict = field(default_factory=dict)
    started_at: str = "0001-01-01T00:00:00Z"
    finished_at: str = "0001-01-01T00:00:00Z"
    created: str = field(default_factory=lambda: datetime.now(UTC).isoformat())
    config: dict = field(default_factory=dict)
    mounts: tuple = ()
    capabilities: tuple = ()
    image: str = PLAIN_IMAGE
    volumes_from: tuple = ()
    exit_code: int = 0
    restarts: int = 0
    health: str = ""

    def fixed_address(self, network):
        return self.settings.get(network, {}).get("IPAMConfig", {}).get("IPv4Address", "")


class Dockerd:
    """`plugin(path, body)` answers calls. `on_running` gets a container before its first packet."""

    def __init__(self, chance, plugin, on_running, version, root=None):
        self.root = root
        self.connecting = {}
        """The names of the containers by the ids of their endpoints that are created, and not yet joined."""
        self.routes = {}
        """The default gateways of each sandbox by IP version, if a test sets them."""
        self.chance, self.plugin, self.on_running, self.version = chance, plugin, on_running, version
        self.containers, self.networks, self.pools, self.pools_v6 = {}, {}, {}, {}
        self.forgotten, self.programmed = set(), set()
        """Ids of endpoints: those of rule 2, and those that the plugin was asked to publish ports at."""
        self.images = {PLAIN_IMAGE: {}}
        """The labels of each image, by its id."""
        self.tags, self.layers = {}, {}
        """The id of the image that each name means, and the one layer of each id."""
        self.has_files = True
        """The plugin can read each container's files. Otherwise only those that hooks and images need."""
        self.network_locks = defaultdict(asyncio.Lock)
        self.macs = {}
        """The MACs that containers ask for, by their names."""
        self.asked = Counter()
        self.shown = set()
        """The ids of the containers that were listed or inspected."""
        self.delay_s, self.is_failing, self.crashes = 0.01, False, 0
        self.tasks, self.hangs, self.listeners = set(), [], []
        self.has_booted = asyncio.Event()
        self.has_booted.set()

    def new_id(self):
        return self.chance.randbytes(32).hex()

    def plugged(self):
        """Return the host's names of the interfaces that are in containers."""
        running = (each for each in self.containers.values() if each.state in ("running", "paused"))
        return {endpoint.get("SrcName") for each in running for endpoint in each.endpoints.values()}

    def spawn(self, work):
        self.tasks.add(task := asyncio.create_task(work))
        return task

    async def finish(self):
        while not all(task.done() for task in self.tasks):
            await asyncio.wait(self.tasks)
        for task in self.tasks:
            assert task.cancelled() or task.result() is None

    async def call(self, name, **body):
        await asyncio.sleep(self.chance.uniform(0, 0.03))
        driver = "IpamDriver" if name.endswith(("Pool", "Address")) else "NetworkDriver"
        reply = json.loads(await self.plugin(f"/{driver}.{name}", json.dumps(body).encode()))
        if reason := reply.get("Err") or reply.get("Error"):
            assert "failed inside" not in reason, name
            raise Refused(reason)
        return reply

    def emit(self, kind, action, id, **attributes):
        for listener in self.listeners:
            listener.put_nowait(
                {"Type": kind, "Action": action, "Actor": {"ID": id, "Attributes": attributes}}
            )

    # -- commands

    async def create_network(self, name, prefix, options=(), prefix_v6=""):
        pool, id = await self.call("RequestPool", Pool=prefix), self.new_id()
        options = {GENERIC: {"plait.network": name, **dict(options)}}
        prefix = pool["Pool"] if self.version >= 29 else prefix
        pools = {"IPv4Data": [{"Pool": prefix}]}
        if prefix_v6:
            self.pools_v6[name] = (await self.call("RequestPool", Pool=prefix_v6, V6=True))["PoolID"]
            pools["IPv6Data"] = [{"Pool": prefix_v6}]
        await self.call("CreateNetwork", NetworkID=id, Options=options, **pools)
        self.networks[name], self.pools[name] = id, pool["PoolID"]
        self.emit("network", "create", id)

    async def remove_network(self, name):
        await self.call("DeleteNetwork", NetworkID=(id := self.networks.pop(name)))
        await self.call("ReleasePool", PoolID=self.pools.pop(name))
        self.emit("network", "destroy", id)

    def build(self, labels):
        self.images[id := f"sha256:{self.new_id()}"] = labels
        return id

    def build_as(self, tag, labels, layer="app"):
        """Build as containerd's store does: the id is always new, and the name's former image is deleted."""
        self.images.pop(self.tags.get(tag), None)
        self.tags[tag] = id = self.build(labels)
        self.layers[id] = layer
        return tag

    def create(self, name, labels, networks, published=0, image=PLAIN_IMAGE):
        config, image = {"Image": image} if image in self.tags else {}, self.tags.get(image, image)
        labels = self.images[image] | labels
        container = Container(self.new_id(), name, labels, networks, networks[0], published, image=image)
        container.config = config
        self.containers[container.id] = container
        if self.root is not None and self.has_files:
            self._save(container)
        self.emit("container", "create", container.id, name=container.name, **labels)
        return container

    def create_guest(self, name, labels, owner):
        """Create a container with `--network container:OWNER`."""
        guest = Container(self.new_id(), name, labels, (), f"container:{owner.id}")
        self.containers[guest.id] = guest
        self.emit("container", "create", guest.id, name=guest.name, **labels)
        return guest

    def hang(self, container):
        """Keep a container's lock until `release` or a crash, as a dead NFS server does."""

        async def keep_lock():
            async with container.lock:
                await asyncio.Event().wait()

        self.hangs.append(asyncio.create_task(keep_lock()))

    def release(self):
        while self.hangs:
            self.hangs.pop().cancel()

    async def start(self, container):
        async with container.lock:
            if container.state == "running" or container.id not in self.containers:
                return
            container.sandbox, container.error = self._new_sandbox(container), ""
            try:
                for network in container.networks:
                    await self._connect(container, network)
            except Refused as refusal:
                container.error = str(refusal)
                await self._delete_all(container)
                return
            self.on_running(container)
            await asyncio.sleep(0.2)
            container.state, container.started_at = "running", datetime.now(UTC).isoformat()
            self.emit("container", "start", container.id, name=container.name)

    async def stop(self, container, *, remove=False, **attributes):
        async with container.lock:
            if container.state == "running":
                container.state = "exited"
                await self._delete_all(container)
                self.emit("container", "die", container.id, **attributes)
            if remove and self.containers.pop(container.id, None):
                self.emit("container", "destroy", container.id)

    def rename(self, container, name):
        container.name = name
        if self.root is not None and self.has_files:
            self._save(container)
        self.emit("container", "rename", container.id, name=name)

    async def connect(self, container, network):
        """Connect a running container. Raises Refused."""
        async with container.lock:
            if container.state == "running" and network not in container.networks:
                await self._connect(container, network)
                container.networks += (network,)
                self.on_running(container)

    async def disconnect(self, container, network):
        """Disconnect a running container, unless this is its last network."""
        async with container.lock:
            if container.state == "running" and {network} < container.endpoints.keys():
                container.networks = tuple(name for name in container.networks if name != network)
                await self._delete(container, network, container.endpoints.pop(network))
                with suppress(Refused):
                    await self._program(container, _gateway(container.endpoints))

    async def restart_live(self):
        """End in an orderly way, and boot again with `live-restore`: the containers keep running."""
        self.release()
        await self.finish()
        for listener in self.listeners:
            listener.put_nowait(None)
        if self.version >= 29:
            endpoints = (e for container in self.containers.values() for e in container.endpoints.values())
            self.forgotten.update(endpoint["EndpointID"] for endpoint in endpoints)

    def crash(self):
        """End with all containers and without any call, and boot again."""
        self.release()
        for task in self.tasks:
            task.cancel()
        for listener in self.listeners:
            listener.put_nowait(None)
        self.has_booted.clear()
        self.crashes += 1
        running = [each for each in self.containers.values() if each.state == "running" or each.error]
        for container in self.containers.values():
            container.state, container.endpoints = "exited", {}
        self.spawn(self._boot(running))

    def _new_sandbox(self, container):
        id = self.new_id()
        if self.root is not None:
            (folder := Path(self.root, "network/files")).mkdir(parents=True, exist_ok=True)
            with (folder / "local-kv.db").open("a") as database:
                database.write(f'\0{{"ID":"{id}","Cid":"{container.id}","Eps":null}}')
            if self.has_files or container.volumes_from or container.image != PLAIN_IMAGE:
                self._save(container)
        return f"/run/docker/netns/{id[:12]}"

    def _save(self, container):
        (folder := Path(self.root, "containers", container.id)).mkdir(parents=True, exist_ok=True)
        saved = {
            "Name": f"/{container.name}",
            "Image": container.image,
            "Config": {"Labels": container.labels},
        }
        (folder / "config.v2.json").write_text(json.dumps(self._shown(container) | saved))
        (folder / "hostconfig.json").write_text(json.dumps({"VolumesFrom": container.volumes_from}))

    async def _boot(self, containers):
        await asyncio.gather(*map(self.start, containers))
        self.has_booted.set()

    async def _connect(self, container, network):
        mac = self.macs.get(container.name) or (b"\2" + self.chance.randbytes(5)).hex(":")
        about = {"NetworkID": self.networks[network], "EndpointID": self.new_id()}
        endpoint = {**about, "MacAddress": mac}
        about["Options"], before, is_created = _options(container), _gateway(container.endpoints), False
        if self.root is not None and self.has_files:
            self._save(container)
        await self._ask_for_ports(container)
        try:
            async with self.network_locks[network]:
                interface = await self._request_addresses(container, network, endpoint)
                await self.call("CreateEndpoint", **about, Interface=interface)
            is_created, self.connecting[about["EndpointID"]] = True, container.name
            joined = await self.call("Join", **about, SandboxKey=container.sandbox)
            endpoint |= {"Gateway": joined["Gateway"], "SrcName": joined["InterfaceName"]["SrcName"]}
            if _gateway(container.endpoints | {network: endpoint}) is endpoint:
                await self._revoke(before)
                await self._program(container, endpoint)
        except Refused:
            if "IPAddress" not in endpoint or (
                network in self.pools_v6 and "GlobalIPv6Address" not in endpoint
            ):
                raise  # Without an IPv6 address, Docker does not release the IPv4 one (`assignAddress`).
            if is_created and self.version >= 29:
                container.networks = tuple(name for name in container.networks if name != network)
            await self._delete(container, network, endpoint)
            with suppress(Refused):
                await self._program(container, before)
            raise
        finally:
            self.connecting.pop(about["EndpointID"], None)
        container.endpoints[network] = endpoint
        await self._ask_for_ports(container)
        self.emit("network", "connect", about["NetworkID"], container=container.id)

    async def _ask_for_ports(self, container):
        """Docker makes these calls for any container, but they matter only with published ports."""
        for network, endpoint in list(container.endpoints.items()):
            with suppress(Refused):
                if container.published and network in self.pools:
                    await self.call("EndpointOperInfo", **endpoint)

    async def _request_addresses(self, container, network, endpoint):
        """Give an endpoint its addresses, and return the interface for `CreateEndpoint`."""
        interface, options = {"MacAddress": endpoint["MacAddress"]}, {MAC: endpoint["MacAddress"]}
        if self.version >= 29:
            options["com.docker.network.endpoint.name"] = container.name
        fixed = container.settings.get(network, {}).get("IPAMConfig", {})
        for pools, version, given, shown in (
            (self.pools, 4, "Address", "IPAddress"),
            (self.pools_v6, 6, "AddressIPv6", "GlobalIPv6Address"),
        ):
            if network in pools:
                wanted = {"PoolID": pools[network], "Address": fixed.get(f"IPv{version}Address", "")}
                interface[given] = (await self.call("RequestAddress", **wanted, Options=options))["Address"]
                endpoint[shown] = interface[given].partition("/")[0]
        return interface

    async def _program(self, container, endpoint):
        if endpoint is not None and endpoint["EndpointID"] not in self.programmed:
            self._refuse_forgotten(endpoint)
            await self.call("ProgramExternalConnectivity", **endpoint, Options=_options(container))
            self.programmed.add(endpoint["EndpointID"])

    async def _revoke(self, endpoint):
        if endpoint is not None:
            self._refuse_forgotten(endpoint)
            self.programmed.discard(endpoint["EndpointID"])
            await self.call("RevokeExternalConnectivity", **endpoint)

    def _refuse_forgotten(self, endpoint):
        if endpoint["EndpointID"] in self.forgotten:
            raise Refused(f"remote network driver: endpoint {endpoint['EndpointID']} not found")

    async def _delete_all(self, container):
        while container.endpoints:
            await self._delete(container, *container.endpoints.popitem())

    async def _delete(self, container, network, endpoint):
        if endpoint["EndpointID"] in self.programmed:
            with suppress(Refused):
                await self._revoke(endpoint)
        with suppress(Refused):
            await self.call("DeleteEndpoint", **endpoint)
        with suppress(Refused):
            await self.call("ReleaseAddress", PoolID=self.pools[network], Address=endpoint["IPAddress"])
        if address := endpoint.get("GlobalIPv6Address"):
            with suppress(Refused):
                await self.call("ReleaseAddress", PoolID=self.pools_v6[network], Address=address)
        self.emit("network", "disconnect", endpoint["NetworkID"], container=container.id)

    # -- the API

    async def ask(self, method, target):
        await self.has_booted.wait()
        path = target.partition("?")[0].split("/")[1:]
        if path == ["events"]:
            self.listeners.append(events := asyncio.Queue())
            yield b""
            while event := await events.get():
                await asyncio.sleep(self.chance.uniform(0, self.delay_s / 10))
                yield json.dumps(event).encode() + b"\n"
            return
        crashes = self.crashes
        await asyncio.sleep(self.chance.uniform(0, self.delay_s))
        if self.is_failing:
            raise HttpError(500, "Docker is failing")
        content = await self._answer(path)
        if path == ["containers", "json"]:
            content = _filtered(content, target)
            self.shown.update(listed["Id"] for listed in content)
        elif path[0] == "containers":
            self.shown.add(path[1])
        answer = json.dumps(content).encode()
        await asyncio.sleep(self.chance.uniform(0, self.delay_s))
        if self.crashes != crashes:
            raise ConnectionResetError("dockerd has ended")
        yield b""
        yield answer

    async def listen(self, method, target, body):
        """Answer the only request with a body: the `connect` of a container that does not run."""
        container = self.containers.get(json.loads(body)["Container"])
        if container is None or container.networks:
            raise HttpError(403, "it is gone, or is connected already")
        container.networks = (target.split("/")[2],)
        yield b""

    async def _answer(self, path):
        match path:
            case ["networks", _]:
                named = [*self.connecting.items()]
                named += (
                    (e["EndpointID"], c.name) for c in self.containers.values() for e in c.endpoints.values()
                )
                return {"Containers": {f"ep-{id}": {"EndpointID": id, "Name": name} for id, name in named}}
            case ["info"]:
                return {"DockerRootDir": self.root or ""}
            case ["images", name, "json"] if (
                id := self.tags.get(unquote(name), unquote(name))
            ) in self.images:
                self.asked["image"] += 1
                layer = self.layers.get(id, id)
                users = [each.id for each in self.containers.values() if self.layers.get(each.image) == layer]
                return {"Id": id, "Config": {"Labels": self.images[id]}, "RootFS": {"Layers": [layer]}} | {
                    "Manifests": [{"ImageData": {"Containers": users}}, {}]
                }
            case ["networks"]:
                return [{"Id": id, "Name": name} for name, id in self.networks.items()]
            case ["containers", "json"]:
                self.asked["list"] += 1
                return [
                    self._shown(each)
                    | {"State": each.state, "Names": [f"/{each.name}"], "Labels": each.labels}
                    | {"Mounts": each.mounts, "Image": each.image[7:19], "ImageID": each.image}
                    for each in self.containers.values()
                ]
            case ["containers", id, "json"] if container := self.containers.get(id):
                self.asked["inspection"] += 1
                async with container.lock:
                    state = {"Status": container.state, "Error": container.error}
                    state |= {
                        "StartedAt": container.started_at,
                        "FinishedAt": container.finished_at,
                        "Restarting": container.state == "restarting",
                        "ExitCode": container.exit_code,
                        "Health": {"Status": container.health} if container.health else None,
                    }
                    return self._shown(container) | {
                        "Name": f"/{container.name}",
                        "Mounts": container.mounts,
                        "State": {"Running": container.state in ("running", "restarting", "paused"), **state},
                        "RestartCount": container.restarts,
                        "Config": {"Labels": container.labels, "ExposedPorts": {"80/tcp": {}}}
                        | {"Image": container.image[7:19]}
                        | container.config,
                        "Image": container.image,
                        "Created": container.created,
                        "HostConfig": {
                            "RestartPolicy": {"Name": "always"},
                            "VolumesFrom": container.volumes_from,
                            "CapAdd": container.capabilities,
                            "NetworkMode": container.network_mode,
                            "PortBindings": _port_bindings(container),
                        },
                    }
            case ["containers", id, "start"] if container := self.containers.get(id):
                await asyncio.wait([self.spawn(self.start(container))])
                return {}
        raise HttpError(503 if path == ["swarm"] else 404, "there is none")

    def _shown(self, container):
        idle = {name: {"NetworkID": "", "EndpointID": "", "MacAddress": ""} for name in container.networks}
        networks = container.endpoints if container.state == "running" else idle
        networks = {name: shown | container.settings.get(name, {}) for name, shown in networks.items()}
        return {
            "Id": container.id,
            "NetworkSettings": {"Networks": networks, "SandboxKey": container.sandbox},
        }


def _filtered(containers, target):
    (encoded,) = parse_qs(target.partition("?")[2]).get("filters", ["{}"])
    for name, values in json.loads(encoded).items():
        field = {"id": "Id", "status": "State"}[name]
        containers = [listed for listed in containers if listed[field] in values]
    return containers


def _gateway(endpoints):
    """Return the endpoint of the default route: the first with a gateway, by the names of the networks."""
    return next((endpoints[name] for name in sorted(endpoints) if endpoints[name]["Gateway"]), None)


def _options(container):
    bindings = [{"Proto": 6, "Port": 80, "HostPort": container.published}]
    return {PUBLISHED: bindings} if container.published else {}


def _port_bindings(container):
    return {"80/tcp": [{"HostIp": "", "HostPort": str(container.published)}]} if container.published else {}
