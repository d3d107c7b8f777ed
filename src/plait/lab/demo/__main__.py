"""The main job in a minute: containers on three hosts reach each other where they may, and only there.

Everything in it is real: three Open vSwitches, three agents, etcd and WireGuard, configured as by
`plait cluster init`. It checks all its claims.

Run it by `make demo` or `plait lab demo`; it ends with status 1 when a claim does not hold. With
`--controllers N` the hosts have no agents.
"""

import argparse
import sys
from collections.abc import Iterator
from time import monotonic

from plait.lab.demo import demo_outside, demo_project
from plait.lab.demo.demo_stage import Check, Stage
from plait.lab.demo.progress import showing_progress
from plait.lab.endpoint import Endpoint
from plait.lab.errors import LabError, require
from plait.lab.host import AS_INSTALLED
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger

SUBNETS = ("10.0.0.0/24", "fd00:10::/64")
HOSTS = ("h1", "h2", "h3")


def play(stage: Stage) -> None:
    """All scenes."""
    red = _two_networks(stage)
    _look(stage)
    _move(stage, red)
    (_kill_controller if stage.lab.host("h1").is_agentless else _kill)(stage, red)
    demo_outside.play(stage, *demo_project.play(stage))


def _two_networks(stage: Stage) -> list[Endpoint]:
    stage.scene(f"Two networks, both with {SUBNETS[0]}, and a container in each on every host")
    red, blue = (_network(stage, name) for name in ("red", "blue"))
    stage.claims("they reach their own network on every host, by IPv4 and IPv6", _reached(red, blue))
    stage.claims("they don't reach the other one, although the addresses are equal", _apart(stage, red, blue))
    return red


def _network(stage: Stage, name: str) -> list[Endpoint]:
    stage.lab.network(name, *SUBNETS)
    return [stage.lab.endpoint(f"{name}-{host[1:]}", network=name, host=host) for host in HOSTS]


def _reached(*networks: list[Endpoint]) -> Iterator[Check]:
    for source, *others in networks:
        for other in others:
            for address in (other.v4, other.v6):
                yield pings(source, address, whom=other.name)


def pings(source: Endpoint, address: str, *, whom: str) -> Check:
    """Check that all of a few pings are answered."""
    report = source.ping(address)
    return f"{source.name} pings {whom} at {address}: {report}", report.lost == 0


def _apart(stage: Stage, red: list[Endpoint], blue: list[Endpoint]) -> Iterator[Check]:
    only_blue = "10.0.0.99"
    extra = stage.lab.endpoint("blue-4", network="blue", host="h2", addresses=(only_blue,))
    yield pings(blue[0], only_blue, whom=extra.name)
    yield f"red-1 does not reach {only_blue}, which only blue has", not red[0].reaches(only_blue)
    for source, other in (red[:2], blue[:2]):
        neighbour = source.exec("ip", "neigh", "show", other.v4)
        yield f"{other.v4} is {other.mac} for {source.name}: {neighbour.strip()}", other.mac in neighbour
    extra.delete()


def _look(stage: Stage) -> None:
    status = stage.plait("status", "--wait", "30")
    stage.show(status.splitlines()[-1:])
    stage.show(stage.plait("trace", "red-1", "red-2").splitlines())


def _move(stage: Stage, red: list[Endpoint]) -> None:
    stage.scene("A container moves to another host with its addresses, under a running ping")
    near, source, moved = red
    ping = Pinger(source.namespace, [moved.v4], interval_s=0.01).start()
    ping.wait_answered(20)
    moved.move("h1")
    ping.wait_answered(20)
    report = ping.stop()
    stage.claims(f"reached there: {report.summary}", [pings(near, moved.v4, whom=moved.name)])


def _kill(stage: Stage, red: list[Endpoint]) -> None:
    stage.scene("An agent is killed and starts again, under a running ping: no packet is lost")
    ping = Pinger(red[0].namespace, [red[1].v4], interval_s=0.005).start()
    ping.wait_answered(50)
    stage.lab.host("h1").kill_agent()
    ping.wait_answered(100)
    stage.lab.start_agents(**AS_INSTALLED)
    ping.wait_answered(100)
    report = ping.stop(wait_s=10)
    stage.claim(str(report), holds=report.lost == 0)


def _kill_controller(stage: Stage, red: list[Endpoint]) -> None:
    stage.scene("A controller is killed under a running ping, and others take over: no packet is lost")
    pool = stage.lab.pool
    ping = Pinger(red[0].namespace, [red[1].v4], interval_s=0.005).start()
    ping.wait_answered(50)
    pool.kill(pool.records().claims["h1"])
    pool.wait_settled(*HOSTS)
    ping.wait_answered(100)
    report = ping.stop(wait_s=10)
    stage.claim(str(report), holds=report.lost == 0)


def _has_programs_of_cluster() -> bool:
    """Return whether etcd and WireGuard are installed, and warn if they are not."""
    require()
    try:
        require("etcd", "wg", "wireguard-go")
    except LabError as error:
        print(f"The demo runs with SQLite and without encryption; {error}", file=sys.stderr)
        return False
    return True


@showing_progress()
def main(name: str | None = None, controllers: int | None = None) -> int:
    """Play the demo in a lab of its own, which is gone afterwards; return the exit code. Raises LabError."""
    began = monotonic()
    # Hosts without an agent can't encrypt, and have no host uplink: they get uplinks with a pool.
    outside = bool(controllers)
    cluster = not controllers and _has_programs_of_cluster()
    driven = f", and {controllers} controllers" if controllers else " and agent"
    print(f"Three hosts, each with its own Open vSwitch{driven}: ", end="", flush=True)
    with Lab.up(name, hosts=len(HOSTS), outside=outside, provider=not outside, cluster=cluster) as lab:
        if controllers:
            lab.pool.start(controllers=controllers)
        else:
            lab.start_agents(**AS_INSTALLED)
            lab.enable_host_uplink()
        print(f"up after {monotonic() - began:.0f} s", flush=True)
        stage = Stage(lab)
        play(stage)
    return stage.summary(began, "docs/tutorial/lab.md")


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--name", help="of the lab")
    parser.add_argument("--controllers", type=int, choices=range(2, 10), help="instead of agents")
    sys.exit(main(**vars(parser.parse_args())))
