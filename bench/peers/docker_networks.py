"""Docker's own networks: the overlay of a swarm of two engines, and the bridge of one of them."""

import subprocess
from collections.abc import Iterator, Sequence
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
    """Yield two containers on two hosts in an overlay, and two of one host on its bridge."""
    with Lab.up(lab_name, hosts=2, fast_path=False) as lab, ExitStack() as stack:
        engines = _swarm(lab)
        near, far, one, other = (
            stack.enter_context(container(engine, name, network))
            for name, engine, network in (
                ("near", engines[0], OVERLAY),
                ("far", engines[1], OVERLAY),
                ("one", engines[0], "bridge"),
                ("other", engines[0], "bridge"),
            )
        )
        yield Pair(near[0], *far), Pair(one[0], *other)


@contextmanager
def container(engine: Engine, name: str, network: str, *options: str) -> Iterator[tuple[str, str]]:
    """Start a container; yield the name by which `ip netns` knows its namespace, and its address."""
    engine.docker("run", "--detach", "--name", name, "--network", network, *options, IMAGE, "sleep", "1d")
    namespace = f"{engine.host.namespace}-{name}"
    with _named(namespace, engine.namespaces()[name]):
        yield namespace, _address(engine, name)


def form_swarm(engines: Sequence[Engine], addresses: Sequence[str]) -> None:
    """Make a swarm of two engines that reach each other at these addresses. The first is its manager."""
    first, second = engines
    first.docker("swarm", "init", "--advertise-addr", addresses[0])
    token = first.docker("swarm", "join-token", "--quiet", "worker")
    second.docker("swarm", "join", "--token", token, "--advertise-addr", addresses[1], addresses[0])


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
    form_swarm(engines, [WIRE.format(1), WIRE.format(2)])
    engines[0].docker("network", "create", "--driver", "overlay", "--attachable", OVERLAY)
    return engines


def _address(engine: Engine, name: str) -> str:
    (network,) = engine.ask("GET", f"/containers/{name}/json")["NetworkSettings"]["Networks"].values()
    return str(network["IPAddress"])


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
