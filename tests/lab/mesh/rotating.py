"""Keys that change in a lab, and pings that count what it costs."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import combinations

from tests.lab.mesh.devices import at_device, way_of

from plait.features.encryption.kernel import mesh_detour
from plait.lab import netns
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.net.devices import wireguard

PATIENCE_S = 120


@contextmanager
def lossless(
    lab: Lab, *hosts: str, count: int = 0, interval_s: float = 0.01, size_bytes: int = 56, excused: int = 0
) -> Iterator[None]:
    """Ping between the endpoints of each pair of `hosts` (none: all), at least `count` times in all.

    `excused`: how many each pair may lose.
    """
    ends = [lab.find_endpoint(f"on-{host}") for host in hosts] or lab.endpoints().values()
    pairs = list(combinations(ends, 2))
    for one, two in pairs:
        assert Pinger(one.namespace, [two.v4], interval_s=0.1).is_answered(tries=10 * PATIENCE_S)
    pingers = [
        Pinger(one.namespace, [two.v4], interval_s=interval_s, size_bytes=size_bytes).start()
        for one, two in pairs
    ]
    try:
        yield
        assert all(each.wait_answered(20) for each in pingers)
        wait_until(lambda: sum(each.sent for each in pingers) >= count, "enough pings", timeout_s=PATIENCE_S)
    finally:
        reports = [each.stop(wait_s=5) for each in pingers]
        print(*reports, sep="\n")
    assert all(each.lost <= excused for each in reports), [each.lost_at_s[:20] for each in reports]


def rotate(lab: Lab, *hosts: str) -> None:
    """Change the keys of these hosts by the command, and wait until nothing is left of that."""
    before = {host: key_of(lab, host) for host in hosts}
    rows = json.loads(command(lab, "host", "rotate-key", *hosts, "-o", "json"))
    wait_replaced(lab, before)
    assert {row["name"]: row["public_key"] for row in rows} == {host: key_of(lab, host) for host in hosts}


def wait_replaced(lab: Lab, before: dict[str, str]) -> None:
    """Wait until these hosts' keys are gone from the devices of all running agents, and the detours, too."""

    def is_done(host: str) -> bool:
        device = at_device(lab, lab.host(host), wireguard.state)
        return not has_detour(lab, host) and {device.public_key, *device.peers}.isdisjoint(before.values())

    for name, host in lab.hosts.items():
        if host.agent is not None:
            wait_until(
                partial(is_done, name), f"{name} has the new keys only", timeout_s=PATIENCE_S, every_s=0.3
            )
            assert "detour" not in host.run("nft", "list", "tables")


def command(lab: Lab, *words: str) -> str:
    return lab.host("h1").run(plait_command(), *words)


def key_of(lab: Lab, host: str) -> str:
    return at_device(lab, lab.host(host), wireguard.state).public_key


def has_detour(lab: Lab, host: str) -> bool:
    return netns.inside(lab.host(host).namespace, partial(mesh_detour.is_open, way_of(lab, lab.host(host))))


def diverted(lab: Lab, host: str) -> frozenset[str]:
    return netns.inside(lab.host(host).namespace, partial(mesh_detour.diverted, way_of(lab, lab.host(host))))
