"""A power failure of a host, and its return.

All processes on it end at once, containers too, and its links and sockets are gone. The contents of its disk
remain: the database of its switch, the files of its agent, and its engine's images and containers.
"""

import os
import signal

from plait.lab import fabric, netns
from plait.lab.engine import DISK
from plait.lab.lab import Lab
from plait.lab.switch import run
from plait.net.processes.process_id import ProcessId


def cut(lab: Lab, name: str, *, with_disk: bool = False) -> None:
    """Cut a host's power; `with_disk`: its engine loses its storage, too."""
    host = lab.host(name)
    running = [each for each in lab.journal.processes() if each.name.startswith(f"{name}/")]
    processes = [each.id for each in running if with_disk or each.name != f"{name}/{DISK}"]
    processes += (*lab.journal.resolvers(name), *lab.journal.relays(name), *processes_in(host.namespace))
    for each in processes:
        each.signal(signal.SIGKILL)
    for each in processes:
        each.wait_gone(10)
    # The two ends of a link are removed together, but a namespace frees its links a moment later.
    for namespace in _links(lab):
        netns.ip_batch([f"link del {name}"], namespace=namespace)
    namespaces = filter(netns.exists, (*host.agent_namespaces(name), host.namespace))
    netns.ip_batch(f"netns del {each}" for each in namespaces)
    for left in host.directory.rglob("*.sock"):
        left.unlink()


def restore(lab: Lab, name: str) -> None:
    """Restore the power: the host has its links and its switch; agent and engine are started separately."""
    host = lab.host(name)
    fabric.join([host], settings=lab.settings, journal=lab.journal)
    if lab.settings.outside:
        lab.outside.join([host])
    host.switch.start_ovsdb()
    host.start_vswitchd()


def processes_in(namespace: str) -> list[ProcessId]:
    """Return the processes in a lab's namespace. The journal lacks daemons such as `wireguard-go`."""
    pids = set(map(int, run(("ip", "netns", "pids", namespace)).split())) - {os.getpid()}
    return list(filter(None, map(ProcessId.of, pids)))


def _links(lab: Lab) -> list[str]:
    """Return the namespaces with the other ends of a host's links."""
    return [lab.settings.fabric, *([lab.outside.namespace] if lab.settings.outside else [])]
