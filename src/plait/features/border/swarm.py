"""The UDP port of the overlays of this host's swarm, which is free whenever Docker is stopped.

Only a manager's Docker names the port. On a worker, it is read from the VXLAN device of an overlay network.
"""

import json
import shutil
from contextlib import suppress
from functools import partial
from pathlib import Path

from plait.net.devices import namespaces
from plait.net.docker import dockerd
from plait.net.docker.engine import TROUBLE, DockerEngine
from plait.net.processes import programs
from plait.runtime.threads import to_its_end

_STATE = Path("/var/lib/docker/swarm/docker-state.json")
"""A node has this file until it leaves its swarm, unless Docker has another `data-root`."""


async def data_port(docker: DockerEngine, known: int) -> int | None:
    """Return the port: 0 without a swarm, and None for a swarm whose port was never seen.

    `known`, the last port that this has returned, holds while Docker does not say.
    """
    try:
        node = await docker.swarm_state(was_member=known != 0 or _STATE.exists())
    except TROUBLE:
        return known or (None if _STATE.exists() and shutil.which("dockerd") else 0)
    if node.local_node_state in ("", "inactive"):
        return 0
    named = 0 if node.cluster is None else node.cluster.data_path_port
    return named or await to_its_end(_port_of_overlays) or known or None


def _port_of_overlays() -> int:
    if (daemon := dockerd.of_host()) is None:
        return 0
    show = partial(programs.run, "ip", "-details", "-json", "link", "show", "type", "vxlan")
    root = next(iter(daemon.values("--exec-root")), "/run/docker")
    for overlay in daemon.path_of(f"{root}/netns").glob("*-*"):
        with suppress(OSError, ValueError, LookupError):
            for link in filter(None, json.loads(namespaces.inside(overlay, show).stdout)):
                return int(link["linkinfo"]["info_data"]["port"])
    return 0
