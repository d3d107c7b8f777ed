"""A cluster of any number of equal applications, with the records of their hosts.

Application N is `aN`. It has a network, a router, 5 security groups, 10 rules, 10 containers, a published
service with a site, and one of each other kind of object. Their names begin with `aN`. The first
applications also bring a host, a device, and a small project `aN`.
"""

import asyncio
import io
import json
import os
import shlex
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace
from tests.support.listed_containers import container

from plait.cli.main import run
from plait.features.devices.model import DEVICES, DeviceHost
from plait.features.devices.records import REPORT as DEVICE_REPORT
from plait.features.https.model import GROUP, PROXY_NETWORK, PROXY_PROJECT, ProxyReport
from plait.features.https.records import REPORT as PROXY_REPORT
from plait.features.suggest.records import REPORT as DROPS
from plait.features.suggest.records import Drop, DropEnd, HostDrops
from plait.intent import Intent, PortSpec
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.model.codec import encode
from plait.model.compose.applications import Mode
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import (
    SAFE_DEFAULTS,
    ContainerReport,
    Health,
    Host,
    LiveHost,
    Port,
    PortState,
    PortStatus,
    ServiceReport,
    Transport,
)
from plait.model.routing.external import HostSnatAddresses
from plait.model.view.announced import endpoint_of
from plait.store import keys
from plait.store.api import Put, Store
from plait.store.kinds import records_of
from plait.store.memory import MemoryStore
from plait.store.reads import portions

PORTS, GROUPS, MAX_HOSTS = 10, 5, 50


class LastingStore(MemoryStore):
    async def close(self) -> None:
        """The data outlasts each command."""


@contextmanager
def commands_on(store: Store, folder: Path) -> Iterator[None]:
    """Let the commands of this process use `store`, and no agent."""
    (folder / "plait.toml").touch()
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PLAIT_")} | {
        "PLAIT_STORE": "redis://127.0.0.1:1",
        "PLAIT_CONFIG": str(folder / "plait.toml"),
        "PLAIT_SOCKET": str(folder / "no-agent.sock"),
    }
    with (
        patch.dict(os.environ, variables, clear=True),
        # Modules keep `open_store` from the time of their import, so the patch is below it.
        patch("plait.store.open._open_by_name", return_value=store),
    ):
        yield


def command(line: str) -> tuple[int, str]:
    """Return the exit code of a command, and all that it prints."""
    printed = io.TextIOWrapper(io.BytesIO(), write_through=True)
    with redirect_stdout(printed), redirect_stderr(printed):
        code = run(shlex.split(line))
    printed.seek(0)
    return code, printed.read()


def _succeed(line: str) -> None:
    code, printed = command(line)
    assert code == 0, printed


def wide_cluster(applications: int, folder: Path, *, has_faults: bool) -> LastingStore:
    """With faults, each application has a failing site, a stopped site, a dropped connection and an end."""
    store, count = LastingStore(), min(applications, MAX_HOSTS)
    hosts = {f"a{number}": f"h{number % count}" for number in range(applications)}
    asyncio.run(_start_hosts(store, sorted(set(hosts.values()))))
    with commands_on(store, folder):
        (folder / "cluster.json").write_text(json.dumps(_manifest(hosts)))
        _succeed(f"apply -f {folder}/cluster.json")
        asyncio.run(_run_containers(store, hosts, has_faults=has_faults))
        for number, name in enumerate(hosts):
            _succeed(f"publish --service {name} {1000 + number}:80/tcp --name {name} --network out")
    return store


def _manifest(hosts: dict[str, str]) -> dict[str, Any]:
    file: dict[str, Any] = {"networks": {"out": {"physical": "wan", "subnets": ["100.80.0.0/16"]}}}
    file["groups"] = {GROUP: {}}
    for name, host in hosts.items():
        number, groups = int(name[1:]), [f"{name}-{index}" for index in range(1, GROUPS)] + [name]
        rules = [
            [
                {"protocol": "tcp", "port": 80, "group": other},
                {"protocol": "tcp", "port": 22, "addresses": name},
            ]
            for other in (groups[-1], *groups[:-2], GROUP)
        ]
        spares: dict[str, dict[str, object]] = {f"{name}-{end}": {"network": name} for end in ("in", "out")}
        spares[f"{name}-tap"] = {"network": name, "metadata": {"instance": name}}
        parts = {
            "networks": {
                name: {"subnets": [{"name": name, "prefix": f"10.{number // 256}.{number % 256}.0/24"}]}
            },
            "routers": {name: {"interfaces": [name], "gateway": "out"}},
            "addresses": {name: ["192.0.2.0/24"]},
            "groups": {group: {"rules": own} for group, own in zip(groups, rules, strict=True)},
            "ports": spares,
            "floating": {name: {"network": "out"}},
            "functions": {name: {"members": [f"{name}-in:{name}-out"]}},
            "chains": {name: {"from": [groups[1]], "to": [groups[2]], "through": [name]}},
            "mirrors": {name: {"ports": [f"{name}-in"], "to": f"{name}-tap"}},
            "applications": {name: {"placement": {f"s{index}": [host] for index in range(PORTS)}}},
        }
        for kind, objects in parts.items():
            file.setdefault(kind, {}).update(objects)
        file.setdefault("connections", []).append({"connect": groups[2:4]})
    return file


async def _write(store: Store, records: dict[str, bytes]) -> None:
    for portion in portions([Put(key, value) for key, value in records.items()]):
        await store.commit((), portion)


async def _start_hosts(store: Store, hosts: list[str]) -> None:
    for number, host in enumerate(hosts, 1):
        live = LiveHost(
            name=host,
            vtep=f"192.0.2.{number}",
            underlay_mtu_bytes=1500,
            transports=tuple(Transport),
            uplinks=("wan",),
            abilities=(SAFE_DEFAULTS, DEVICES, "chains", "mirrors"),
        )
        records = {keys.inventory: Host(name=host), keys.host: live, keys.health: Health(host=host)}
        await _write(store, {key(host): encode(record) for key, record in records.items()})


async def _run_containers(store: Store, hosts: dict[str, str], *, has_faults: bool) -> None:
    intent, shared, records = Intent(store), Intent(store, project=PROXY_PROJECT), dict[str, bytes]()
    await shared.networks.create(PROXY_NETWORK, subnets=["198.19.95.0/28"])
    bound = [await shared.ports.create(PortSpec(name="h0", network=PROXY_NETWORK, host="h0"))]
    drops: dict[str, list[Drop]] = {}
    for number, (name, host) in enumerate(hosts.items()):
        ports = await intent.ports.create_many([_port(name, host, index) for index in range(PORTS)])
        proxy = PortSpec(name=f"{name}-proxy", network=name, host="h0", groups=(GROUP,), is_auxiliary=True)
        bound += (*ports, await intent.ports.create(proxy))
        await _serve(intent, name, ports[0], has_stopped_site=has_faults)
        records |= records_of(DockerNetwork(host=host, id=f"{number:064x}", network=ports[0].network))
        for index, port in enumerate(ports):
            record = container(f"{name}-s{index}-1", host, ports=(port.id,), networks=(name,), image="web:1")
            records[keys.container(host, record.id)] = encode(record)
        if number < MAX_HOSTS:
            records |= await _small_project(intent.within(name), host)
            key = b64encode(bytes([number + 1]) * 32).decode()
            device = await intent.devices.create(f"{name}-laptop", network=name, public_key=key, hosts=[host])
            bound.append(await intent.ports.get(device.port))
            served = DeviceHost(host=host, public_key=key, endpoint="192.0.2.1:1", handshakes={device.id: 0})
            records[DEVICE_REPORT.key(host)] = encode(served)
        if has_faults:
            source, destination = (DropEnd(one.workload or "", one.network, one.ips[0]) for one in ports[:2])
            drops.setdefault(host, []).append(
                Drop(
                    project="default",
                    source=source,
                    destination=destination,
                    protocol="tcp",
                    number=9,
                    last=time.time(),
                )
            )
            left = container(f"{name}old-s-1", host)
            await _write(store, {keys.container(host, left.id): encode(left)})
            await intent.applications.end(left.application)
    for port in bound:
        records |= _as_up(port)
    outside = await intent.networks.get("out")
    for number, host in enumerate(sorted(set(hosts.values()))):
        services = tuple(
            ServiceReport(project="default", application=name, service=f"s{index}")
            for name in hosts
            for index in range(PORTS * (hosts[name] == host))
        )
        records[keys.health(host)] = encode(Health(host=host, containers=ContainerReport(services=services)))
        records[DROPS.key(host)] = encode(HostDrops(host=host, drops=tuple(drops.get(host, ()))))
        mac = f"02:00:00:00:ee:{number:02x}"
        records |= records_of(HostSnatAddresses(host=host, network=outside.id, mac=mac, addresses=()))
    sites = [f"{name}.example.com" for name in hosts]
    report = ProxyReport(host="h0", faults=dict.fromkeys(sites, ""))
    records[PROXY_REPORT.key("h0")] = encode(replace(report, failing=tuple(sites)) if has_faults else report)
    await _write(store, records)


def _as_up(port: Port) -> dict[str, bytes]:
    assert port.host is not None
    status = PortStatus(port=port.id, host=port.host, state=PortState.UP, sequence=port.sequence)
    return {
        keys.status(port.host, port.id): encode(status),
        keys.reach(port.network, port.id, port.host): encode(endpoint_of(port, port.host, ())),
    }


async def bring_up(store: Store, port: str) -> None:
    await _write(store, _as_up(await Intent(store).ports.get(port)))


async def _small_project(intent: Intent, host: str) -> dict[str, bytes]:
    """Create a placed application without containers. Return the records of its host."""
    network = await intent.networks.create("own", subnets=["10.250.0.0/24"])
    await intent.routers.create("own")
    await intent.groups.create("own")
    await intent.applications.place("own", "job", [host], mode=Mode.OPTIONAL)
    return records_of(DockerNetwork(host=host, id=network.id * 8, network=network.id, project=intent.project))


def _port(application: str, host: str, index: int) -> PortSpec:
    name = f"{application}-s{index}-1"
    return PortSpec(
        name=name,
        network=application,
        host=host,
        device="eth0" + name[-9:],
        namespace=f"/run/netns/{name}",
        workload=f"{application}/s{index}",
        groups=(f"{application}-{index % GROUPS}".removesuffix("-0"),),
    )


async def _serve(intent: Intent, name: str, backend: Port, *, has_stopped_site: bool) -> None:
    await intent.services.create(ServiceSpec(name=name, network=name, ports=(parse_port("80"),)))
    await intent.backends.add(name, backend.name)
    await intent.http_routes.create(f"{name}.example.com", service=name)
    if has_stopped_site:
        route = await intent.http_routes.create(f"old.{name}.example.com", service=name)
        await _write(intent.store, records_of(replace(route, is_declared=True)))
