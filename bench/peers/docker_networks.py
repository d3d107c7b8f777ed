"""Docker's own networks: the overlay of a swarm of two engines, and the bridge of one of them."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from frame.pair import Pair
from plait.lab import netns
from plait.lab.engine import IMAGE, Engine
from plait.lab.lab import Lab

OVERLAY = "over"
WIRE = "172.16.9.{}"


@contextmanager
def docker_networks(lab_name: str) -> Iterator[tuple[Pair, Pair]]:
    """Yield two containers on two hosts in an overlay, and two of one host on its bridge.

    Containers can be asked by namespaces of their own: `LAB-NAME`.
    """
    with Lab.up(lab_name, hosts=2, fast_path=False) as lab, ExitStack() as stack:
        engines = _swarm(lab)
        for name, engine, network in (
            ("near", engines[0], OVERLAY),
            ("far", engines[1], OVERLAY),
            ("one", engines[0], "bridge"),
            ("other", engines[0], "bridge"),
        ):
            engine.docker("run", "--detach", "--name", name, "--network", network, IMAGE, "sleep", "1d")
            stack.enter_context(_named(f"{lab_name}-{name}", engine.namespaces()[name]))
        yield (
            Pair(f"{lab_name}-near", f"{lab_name}-far", _address(engines[1], "far")),
            Pair(f"{lab_name}-one", f"{lab_name}-other", _address(engines[0], "other")),
        )


def _swarm(lab: Lab) -> list[Engine]:
    """Two engines; what they send each other goes by a wire of their own, past Open vSwitch."""
    one, other = lab.hosts.values()
    netns.ip_batch([f"link add wire netns {one.namespace} type veth peer name wire netns {other.namespace}"])
    engines = []
    for number, host in enumerate((one, other), start=1):
        netns.ip_batch(
            [f"addr add {WIRE.format(number)}/24 dev wire", "link set wire up"], namespace=host.namespace
        )
        engines.append(Engine(host))
        engines[-1].start()
    first, second = engines
    first.docker("swarm", "init", "--advertise-addr", WIRE.format(1))
    token = first.docker("swarm", "join-token", "--quiet", "worker")
    second.docker("swarm", "join", "--token", token, "--advertise-addr", WIRE.format(2), WIRE.format(1))
    first.docker("network", "create", "--driver", "overlay", "--attachable", OVERLAY)
    return engines


def _address(engine: Engine, name: str) -> str:
    return engine.docker(
        "inspect", "--format", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", name
    )


@contextmanager
def _named(name: str, namespace: Path) -> Iterator[None]:
    """Give a container's network namespace a name, by which `ip netns` knows it."""
    place = netns.RUN_NETNS / name
    place.touch(exist_ok=False)
    try:
        subprocess.run(["mount", "--bind", str(namespace), str(place)], check=True)
        try:
            yield
        finally:
            subprocess.run(["umount", str(place)], check=False)
    finally:
        place.unlink()
