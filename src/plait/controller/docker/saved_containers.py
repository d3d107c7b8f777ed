"""A starting container as Docker's files have it, for the time in which Docker answers no request."""

from contextlib import suppress
from pathlib import Path

import msgspec

from plait.docker.containers.roster import sandbox_owner
from plait.net import dockerd
from plait.net.docker.containers import ListedContainer
from plait.net.host_uplink.docker_dns import DAEMON_JSON


def saved_container(sandbox: str) -> ListedContainer | None:
    """Return the container of a network namespace from the running Docker's files. Raises OSError."""
    if (daemon := dockerd.of_host()) is None:
        return None
    configured = "/var/lib/docker"
    with suppress(OSError, msgspec.DecodeError):
        file = daemon.path_of(next(iter(daemon.values("--config-file")), str(DAEMON_JSON)))
        configured = msgspec.json.decode(file.read_bytes(), type=dict).get("data-root") or configured
    return read_container(daemon.path_of(next(iter(daemon.values("--data-root")), configured)), sandbox)


def read_container(root: Path, sandbox: str) -> ListedContainer | None:
    """As `saved_container`, from Docker's data in `root`. Source: moby, container/container.go (`toDisk`)."""
    if not (id := sandbox_owner(root, sandbox)):
        return None
    folder = root / "containers" / id
    try:
        saved = msgspec.json.decode((folder / "config.v2.json").read_bytes())
        listed = {
            "Id": id,
            "State": "created",
            "Names": [saved["Name"]],
            "Labels": saved["Config"]["Labels"],
            "HostConfig": msgspec.json.decode((folder / "hostconfig.json").read_bytes()),
            "NetworkSettings": saved["NetworkSettings"],
        }
        return msgspec.convert(listed, ListedContainer)
    except (msgspec.DecodeError, KeyError, TypeError):
        return None
