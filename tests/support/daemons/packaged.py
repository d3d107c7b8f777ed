"""Servers for the drivers in `stores/`. No registry has them, so they come from the PATH.

As a plugin of pytest, this adds them to the stores of labs and of `Deployment`.
"""

import shlex
import shutil
from dataclasses import replace

from tests.support.ports import free_ports

from plait.lab import recipes, settings
from plait.lab.errors import LabError
from plait.lab.recipes import Member
from plait.store.url import Address

_UNPINNED = ("setpriv", "--bounding-set", "-ipc_lock", "--pdeathsig", "KILL", "--")
"""Each process of RAMCloud would lock over 1 GB in memory."""


def pytest_configure() -> None:
    added = {"rethinkdb": rethinkdb, "ramcloud": ramcloud}
    recipes.RECIPES.update(added)
    vars(settings).update(STORES=(*settings.STORES, *added))


def rethinkdb(member: Member) -> list[str]:
    """The password is that of the user admin."""
    options = ["--directory", member.data, "--bind", member.host, "--server-name", f"m{member.index}"]
    options += ["--driver-port", member.address.port, "--cluster-port", member.ports[member.index][1]]
    options += ["--no-http-admin", "--no-update-check", "--cores", 1, "--cache-size", 200]
    for ports in member.ports[: member.index]:
        options += ["--join", Address(member.host, ports[1])]
    if member.password:
        options += ["--initial-password", member.password]
    if tls := member.tls:
        options += [
            "--driver-tls-key",
            tls.key,
            "--driver-tls-cert",
            tls.cert,
            "--driver-tls-ca",
            tls.client_ca,
        ]
    return [_program("rethinkdb"), *map(str, options)]


def ramcloud(member: Member) -> list[str]:
    """The smallest cluster: ZooKeeper, a coordinator, and a server that backs itself up."""
    keeper, server = (replace(member, ports=((port,),)) for port in free_ports(2))

    def started(command: list[str]) -> str:
        return f"setpriv --pdeathsig KILL -- {shlex.join(command)} &"

    def awaited(address: Address) -> str:
        return f"until (: </dev/tcp/{address.host}/{address.port}) 2>/dev/null; do sleep 0.2; done"

    lines = [started(recipes.zookeeper(keeper)), awaited(keeper.address)]
    lines += [started(ramcloud_coordinator(member, keeper.address)), awaited(member.address)]
    lines += [started([*ramcloud_server(server, keeper.address), "--allowLocalBackup"]), "wait"]
    return ["bash", member.write("cluster.sh", *lines)]


def ramcloud_coordinator(member: Member, zookeeper: Address) -> list[str]:
    options = [f"--coordinator={_locator(member)}", f"--externalStorage=zk:{zookeeper}"]
    return [
        *_UNPINNED,
        _program("ramcloud-coordinator"),
        *options,
        "--deadServerTimeout=3000",
        "--timeout=3000",
    ]


def ramcloud_server(member: Member, zookeeper: Address) -> list[str]:
    options = [f"--local={_locator(member)}", f"--externalStorage=zk:{zookeeper}", "--timeout=3000"]
    options += ["--replicas=1", "--sync", f"--file={member.data / 'backup'}", "--segmentFrames=40"]
    return [
        *_UNPINNED,
        _program("ramcloud-server"),
        *options,
        "--totalMasterMemory=200",
        "--hashTableMemory=2",
    ]


def _locator(member: Member) -> str:
    return f"tcp:host={member.host},port={member.address.port}"


def _program(name: str) -> str:
    if (found := shutil.which(name)) is None:
        raise LabError(f"{name} not found: build it from its makers' source, and put it on the PATH")
    return found
