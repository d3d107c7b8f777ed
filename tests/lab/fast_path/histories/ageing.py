"""A rest without waiting: a host's entries become as old as they would be afterwards."""

import asyncio
import ctypes
import re
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager

from plait.features.fastpath.bpf.entries import Opening
from plait.features.fastpath.bpf.libbpf import Map, left_maps
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import LabHost
from plait.net.ovs.appctl import AppctlError, appctl

_TRACKED = re.compile(r"tcp,orig=\(src=(.+?),dst=(.+?),sport=(\d+),dport=(\d+).*zone=(\d+).*timeout=(\d+)")
_TIMES = {"ways": (16, 24), "openings": (0,), "settings": (8,)}
"""The offsets of `ask_ns`, `until_ns`, `at_ns` and `opens_until_ns`."""


def expire_tracked(host: LabHost, seconds: int) -> None:
    """Delete the TCP connections that the tracker would not keep for so long."""

    async def expire(switch: str) -> None:
        tracked = await appctl(switch, "dpctl/dump-conntrack", "-s")
        for source, target, source_port, port, zone, left_s in _TRACKED.findall(tracked):
            if 0 < int(left_s) < seconds:
                ip = "ct_ipv6" if ":" in source else "ct_nw"
                ends = f"{ip}_src={source},{ip}_dst={target},ct_tp_src={source_port},ct_tp_dst={port}"
                try:
                    await appctl(switch, "dpctl/flush-conntrack", f"zone={zone}", f"{ends},ct_nw_proto=6")
                except AppctlError as error:
                    if "No such file" not in str(error):  # It may have expired meanwhile.
                        raise

    asyncio.run(expire(str(host.switch.rundir)))


def age_fast_path(beside: Endpoint, seconds: int) -> None:
    """Move the times in the maps of an endpoint's host into the past."""
    with maps_of(beside) as maps:
        for name, offsets in _TIMES.items():
            if name == "settings" and beside.host.agent is not None:
                continue  # The agent renews them.
            age(maps[name], offsets, seconds)


def age(table: Map, offsets: tuple[int, ...], seconds: int) -> None:
    for key, value in dict(table.items()).items():
        aged = bytearray(value)
        for offset in offsets:
            (at_ns,) = struct.unpack_from("=Q", value, offset)
            struct.pack_into("=Q", aged, offset, max(0, at_ns - seconds * 10**9))
        # BPF_EXIST, because the agent may have removed the entry meanwhile.
        table._library.bpf_map_update_elem(table._descriptor, key, bytes(aged), ctypes.c_uint64(2))


def has_introduced_all(beside: Endpoint) -> bool:
    """Whether the agent has nothing left to show to the tracker of an endpoint's host."""
    with maps_of(beside) as maps:
        return not any(Opening.unpack(value).is_answered for _, value in maps["openings"].items())


@contextmanager
def maps_of(beside: Endpoint, *place: int) -> Iterator[dict[str, Map]]:
    maps = netns.inside(
        beside.host.namespace, lambda: left_maps(socket.if_nametoindex(beside.device), *place)
    )
    try:
        yield maps
    finally:
        for each in maps.values():
            each.close()
