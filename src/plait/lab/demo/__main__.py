"""The main job in a minute: containers on three hosts reach each other where they may, and only there.

In a lab everything is real: three Open vSwitches, three agents, etcd and WireGuard, configured as by
`plait cluster init`. Without root's rights the lab is in a user namespace. Where no lab can run, the same
story plays on the simulator, without the scenes that need real packets. It checks all its claims.

Run it by `make demo` or `plait lab demo`; it ends with status 1 when a claim does not hold. With
`--controllers N` the hosts have no agents.
"""

import argparse
import sys
from collections.abc import Iterator
from time import monotonic

from plait.lab import rights, user_namespace
from plait.lab.demo import demo_outside, demo_project
from plait.lab.demo.cast import HOSTS, Cast, Container
from plait.lab.demo.demo_stage import Check, Stage
from plait.lab.demo.lab_cast import LabCast
from plait.lab.demo.progress import showing_progress
from plait.lab.demo.simulated_cast import simulated
from plait.lab.endpoint import Endpoint
from plait.lab.errors import missing_programs
from plait.lab.host import AS_INSTALLED
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger

SUBNETS = ("10.0.0.0/24", "fd00:10::/64")


def play(stage: Cast) -> None:
    """All scenes."""
    red = _two_networks(stage)
    if isinstance(stage, LabCast):
        stage.show(stage.plait("status", "--wait", "30").splitlines()[-1:])
    stage.show(stage.plait("trace", "red-1", "red-2").splitlines())
    if isinstance(stage, LabCast):
        _move(stage, red)
        kill = _kill_controller if stage.lab.host("h1").is_agentless else _kill
        kill(stage, [stage.endpoint(container) for container in red])
    else:
        stage.leave_out("`plait status`", "moving a container", "killing an agent")
    demo_outside.play(stage, *demo_project.play(stage))


def _two_networks(stage: Cast) -> list[Container]:
    stage.scene(f"Two networks, both with {SUBNETS[0]}, and a container in each on every host")
    red, blue = (_network(stage, name) for name in ("red", "blue"))
    stage.claims("they reach their own network on every host, by IPv4 and IPv6", _reached(stage, red, blue))
    stage.claims("they don't reach the other one, although the addresses are equal", _apart(stage, red, blue))
    return red


def _network(stage: Cast, name: str) -> list[Container]:
    stage.network(name, *SUBNETS)
    return [stage.container(f"{name}-{host[1:]}", network=name, host=host) for host in HOSTS]


def _reached(stage: Cast, *networks: list[Container]) -> Iterator[Check]:
    for source, *others in networks:
        for other in others:
            for address in (other.v4, other.v6):
                yield stage.pings(source, address, whom=other.name)


def _apart(stage: Cast, red: list[Container], blue: list[Container]) -> Iterator[Check]:
    only_blue = "10.0.0.99"
    extra = stage.container("blue-4", network="blue", host="h2", addresses=(only_blue,))
    yield stage.pings(blue[0], only_blue, whom=extra.name)
    yield f"red-1 does not reach {only_blue}, which only blue has", not stage.reaches(red[0], only_blue)
    for source, other in (red[:2], blue[:2]):
        mac = stage.neighbour(source, other.v4)
        yield f"{other.v4} is {other.mac} for {source.name}: it has {mac or 'no MAC'}", mac == other.mac
    stage.remove(extra)


def _move(stage: LabCast, red: list[Container]) -> None:
    stage.scene("A container moves to another host with its addresses, under a running ping")
    near, source, moved = red
    ping = Pinger(stage.endpoint(source).namespace, [moved.v4], interval_s=0.01).start()
    ping.wait_answered(20)
    stage.endpoint(moved).move("h1")
    ping.wait_answered(20)
    report = ping.stop()
    stage.claims(f"reached there: {report.summary}", [stage.pings(near, moved.v4, whom=moved.name)])


def _kill(stage: Stage, red: list[Endpoint]) -> None:
    stage.scene("An agent is killed and starts again, under a running ping: no packet is lost")
    with stage.without_loss(red[0], red[1], interval_s=0.005, before=50, after=100) as ping:
        stage.lab.host("h1").kill_agent()
        ping.wait_answered(100)
        stage.lab.start_agents(**AS_INSTALLED)


def _kill_controller(stage: Stage, red: list[Endpoint]) -> None:
    stage.scene("A controller is killed under a running ping, and others take over: no packet is lost")
    pool = stage.lab.pool
    with stage.without_loss(red[0], red[1], interval_s=0.005, before=50, after=100):
        pool.kill(pool.records().claims["h1"])
        pool.wait_settled(*HOSTS)


def main(name: str | None = None, controllers: int | None = None, *, simulate: bool = False) -> int:
    """Play the demo in a lab if one can run, or else on the simulator; return the exit code."""
    if simulate:
        return _simulate("Without --simulate, they are real where this machine allows it.")
    if not controllers and (obstacle := rights.obstacle("dig", "nft")):
        return _simulate(f"The full demo can't run, because {obstacle}.")
    rights.acquire()
    return _play_in_lab(name, controllers)


@showing_progress()
def _simulate(hint: str) -> int:
    began = monotonic()
    print(f"Real: commands, store and compiler. Simulated: switches and packets. {hint}", flush=True)
    with simulated() as stage:
        play(stage)
    stage.leave_out("encryption")
    return stage.summary(began, "docs/concepts.md", purpose="To learn how Plait works")


@showing_progress()
def _play_in_lab(name: str | None, controllers: int | None) -> int:
    """Play the demo in a lab of its own, which is gone afterwards."""
    began = monotonic()
    # Hosts without an agent can't encrypt, and have no host uplink: they get uplinks with a pool.
    outside = bool(controllers)
    missing = "" if controllers else missing_programs("etcd", "wg", "wireguard-go")
    cluster = not controllers and not missing
    real = f"Real: {'controllers' if controllers else 'agents'}, switches and packets"
    if user_namespace.is_inside():
        print(f"{real}, in a user namespace. For the full demo, {rights.remedy()}.", flush=True)
    elif missing:
        print(f"{real}. For the full demo, install etcd and WireGuard.", flush=True)
    else:
        print(f"{real}. This is the full demo.", flush=True)
    if missing:
        print(f"The demo runs with SQLite and without encryption; {missing}", file=sys.stderr)
    driven = f", and {controllers} controllers" if controllers else " and agent"
    print(f"Three hosts, each with its own Open vSwitch{driven}: ", end="", flush=True)
    with Lab.up(name, hosts=len(HOSTS), outside=outside, provider=not outside, cluster=cluster) as lab:
        if controllers:
            lab.pool.start(controllers=controllers)
        else:
            lab.start_agents(**AS_INSTALLED)
            lab.enable_host_uplink()
        print(f"up after {monotonic() - began:.0f} s", flush=True)
        stage = LabCast(lab)
        if missing:
            stage.leave_out("etcd", "encryption")
        if user_namespace.is_inside():
            stage.leave_out("the kernel's datapath and eBPF, which need root")
        play(stage)
    return stage.summary(began, "docs/tutorial/lab.md")


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--name", help="of the lab")
    parser.add_argument("--controllers", type=int, choices=range(2, 10), help="instead of agents")
    sys.exit(main(**vars(parser.parse_args())))
