"""Containers as Docker's files have them, for the time in which Docker answers no request."""

from contextlib import suppress
from pathlib import Path

import msgspec

from plait.docker.containers.roster import sandbox_owner
from plait.net.docker import dockerd
from plait.net.docker.containers import ListedContainer
from plait.net.docker.dockerd import DAEMON_JSON
from plait.net.docker.saved import read_saved


def saved_container(sandbox: str) -> ListedContainer | None:
    """Return the container of a network namespace from the running Docker's files. Raises OSError."""
    return None if (root := _data_root()) is None else read_container(root, sandbox)


def fixed_addresses() -> list[str]:
    """Return the addresses of all containers' `--ip` and `--ip6`. Raises OSError."""
    root, addresses = _data_root(), list[str]()
    for file in root.glob("containers/*/config.v2.json") if root else ():
        with suppress(FileNotFoundError, msgspec.DecodeError, KeyError, TypeError):
            for joined in (
                msgspec.json.decode(file.read_bytes())["NetworkSettings"]["Networks"] or {}
            ).values():
                addresses += filter(
                    None, map((joined["IPAMConfig"] or {}).get, ("IPv4Address", "IPv6Address"))
                )
    return addresses


def _data_root() -> Path | None:
    if (daemon := dockerd.of_host()) is None:
        return None
    configured = "/var/lib/docker"
    with suppress(OSError, msgspec.DecodeError):
        file = daemon.path_of(next(iter(daemon.values("--config-file")), str(DAEMON_JSON)))
        configured = msgspec.json.decode(file.read_bytes(), type=dict).get("data-root") or configured
    return daemon.path_of(next(iter(daemon.values("--data-root")), configured))


def read_container(root: Path, sandbox: str) -> ListedContainer | None:
    """As `saved_container`, from Docker's data in `root`."""
    owner = sandbox_owner(root, sandbox)
    return read_saved(root, owner) if owner else None
