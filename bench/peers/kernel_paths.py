"""Containers that the kernel alone joins: by a veth pair, or by bridges and vxlan on two hosts.

Links and checksums are as the kernel makes them. All is in namespaces of this process, gone with its block.
"""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from frame.pair import Pair
from plait.lab import netns

PREFIX = f"bk{os.getpid()}"
MTU_BYTES = 1450


@contextmanager
def wired() -> Iterator[Pair]:
    """Both ends of one link."""
    with _namespaces("wa", "wb") as (one, other):
        netns.ip_batch([f"link add eth0 netns {one} type veth peer name eth0 netns {other}"])
        yield _configured(one, other)


@contextmanager
def tunnelled() -> Iterator[Pair]:
    """Two hosts, each with a bridge that reaches the other through a vxlan device, as in Docker's overlay."""
    with _namespaces("ta", "tb", "th1", "th2") as (one, other, *hosts):
        netns.ip_batch([f"link add wire netns {hosts[0]} type veth peer name wire netns {hosts[1]}"])
        for number, (host, end) in enumerate(zip(hosts, (one, other), strict=True), start=1):
            _join(host, "overlay", end)
            tunnel = f"id 42 dstport 4789 local 172.16.9.{number} remote 172.16.9.{3 - number} dev wire"
            netns.ip_batch(
                [
                    f"addr add 172.16.9.{number}/24 dev wire",
                    "link set wire up",
                    f"link add tunnel type vxlan {tunnel}",
                    f"link set tunnel mtu {MTU_BYTES} master overlay up",
                ],
                namespace=host,
            )
        yield _configured(one, other)


@contextmanager
def _namespaces(*names: str) -> Iterator[list[str]]:
    made = [f"{PREFIX}-{name}" for name in names]
    try:
        netns.ip_batch([f"netns add {each}" for each in made])
        yield made
    finally:
        for each in made:
            subprocess.run(["ip", "netns", "del", each], stderr=subprocess.DEVNULL, check=False)


def _join(host: str, bridge: str, *ends: str) -> None:
    netns.ip_batch([f"link add {bridge} type bridge", f"link set {bridge} up"], namespace=host)
    for number, end in enumerate(ends):
        netns.ip_batch([f"link add eth0 netns {end} type veth peer name v{number} netns {host}"])
        netns.ip_batch([f"link set v{number} master {bridge} up"], namespace=host)


def _configured(one: str, other: str) -> Pair:
    for number, each in enumerate((one, other), start=1):
        addresses = [
            f"addr add {own} dev eth0 nodad" for own in (f"10.98.0.{number}/24", f"fd00:98::{number}/64")
        ]
        up = [*addresses, f"link set eth0 mtu {MTU_BYTES} up", "link set lo up"]
        netns.ip_batch(up, namespace=each)
    return Pair(one, other, "10.98.0.2", "fd00:98::2")
