"""The userspace datapath's own route into the mesh, which no change of the kernel's routes removes.

That datapath routes tunnels by a copy of the kernel's routes, which leaves out `unreachable` ones, and its
packets never pass nftables. Without the kernel's route into the mesh, it would send tunnels unencrypted by a
default route on one of its bridges. A route of its own has precedence over all copied ones, and lasts as long
as the process. Source: Open vSwitch, lib/route-table.c and lib/ovs-router.c.
"""

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import structlog

from plait.net.appctl import AppctlError, appctl
from plait.net.mesh_way import BRIDGE, MeshPath
from plait.net.stream import Unreachable
from plait.retry import Retry

log = structlog.get_logger("plait.mesh")

CHECK_EVERY_S = 5.0
_OWN = re.compile(rf"^User: (\S+) dev {BRIDGE} GW (\S+) SRC (\S+)", re.MULTILINE)


async def keep_switch_route(rundir: Path, way: MeshPath, on_state: Callable[[str], None]) -> None:
    """Run for ever: add the route whenever the switch lacks it. `on_state` gets a problem, and then "ok"."""
    while True:
        reason = None
        async for retry in Retry():
            try:
                await set_switch_route(rundir, way)
                break
            except (AppctlError, Unreachable) as error:
                reason = " ".join(str(error).split())
            log.log(
                retry.level, "the switch has no route of its own into the mesh, trying again", reason=reason
            )
            on_state(f"{reason}: check that ovs-vswitchd runs, and that option ovs_rundir is its folder")
        if reason is not None:
            on_state("ok")
        await asyncio.sleep(CHECK_EVERY_S)


async def set_switch_route(rundir: Path, way: MeshPath | None) -> None:
    """Give the switch exactly the route of `way`; None removes it. Raises AppctlError, Unreachable."""
    actual = _OWN.findall(await appctl(rundir, "ovs/route/show"))
    if actual == ([] if way is None else [(str(way.network), way.gateway, way.address)]):
        return
    for prefix, _, _ in actual:
        await appctl(rundir, "ovs/route/del", prefix)
    if way is not None:
        await appctl(rundir, "ovs/route/add", str(way.network), BRIDGE, way.gateway)


async def remove_switch_route(rundir: Path) -> None:
    """Remove the route. A switch that does not run has none. Raises AppctlError."""
    with suppress(Unreachable):
        await set_switch_route(rundir, None)
