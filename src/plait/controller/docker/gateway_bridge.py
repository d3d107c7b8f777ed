"""Docker's gateway bridge on the relay's host. `docker/driver/host_gateway.py` decides who may use it."""

import asyncio
from contextlib import suppress
from pathlib import Path

import msgspec

from plait.docker.containers.roster import sandbox_owner
from plait.model.docker import GATEWAY_BRIDGE
from plait.net import dockerd, links, nftables
from plait.net.docker.containers import ListedContainer
from plait.net.host_uplink.docker_dns import DAEMON_JSON
from plait.net.namespaces import NamespaceUnusable

TABLE = "inet plait-relay"
_SETTLES_S = 0.2
"""Docker changes its rules in bursts."""
_FORWARD = nftables.chain(
    "neighbours",
    (
        f'iifname != "{GATEWAY_BRIDGE}" accept',
        "ct status dnat accept",
        f'oifname "{GATEWAY_BRIDGE}" drop',
        "meta l4proto { tcp, udp } th dport 53 accept",
        "ip daddr 169.254.0.0/16 drop",
    ),
    hook="filter hook forward priority filter",
)
"""Tenants share the bridge, and a cloud's metadata service has the host's credentials."""


class TunnelGuard:
    """Keeps containers on the bridge from forging packets of other networks. The rules outlive the relay."""

    def __init__(self) -> None:
        self._table = nftables.Table(TABLE)
        self._udp_ports: tuple[int, ...] | None = None
        self._is_written = asyncio.Event()
        self._writing = asyncio.Lock()

    async def guard_tunnels(self, udp_ports: tuple[int, ...]) -> None:
        """Close GRE, these ports, and foreign source addresses. Raises OSError."""
        async with self._writing:
            if udp_ports != self._udp_ports or not self._is_written.is_set():
                self._udp_ports = udp_ports
                await self._write()

    async def run(self) -> None:
        """Run for ever: restore the rules when another program has flushed them."""
        await self._is_written.wait()
        with nftables.subscribe() as changes:
            while True:
                with suppress(OSError):  # The controller's next call reports it.
                    async with self._writing:
                        await self._write()
                with suppress(OSError):  # ENOBUFS: there were many changes.
                    await asyncio.get_running_loop().sock_recv(changes, 1)
                await asyncio.sleep(_SETTLES_S)
                with suppress(OSError):
                    while changes.recv(1):
                        pass

    async def _write(self) -> None:
        rules = [f'iifname != "{GATEWAY_BRIDGE}" accept', "meta l4proto gre drop"]
        rules += (f"udp dport {port} ct direction original drop" for port in self._udp_ports or ())
        # Docker translates only its own subnet, and the direct transport trusts source addresses.
        rules.append("fib saddr . iif oif missing drop")
        chain = nftables.chain("tunnels", rules, hook="filter hook prerouting priority filter")
        try:
            await asyncio.to_thread(self._table.ensure, chain, _FORWARD)
        except NamespaceUnusable as error:
            self._is_written.clear()
            raise OSError(" ".join(str(error).split())) from None
        self._is_written.set()


def set_link(device: str, *, is_up: bool) -> bool:
    """Set the bridge's link to the container of `device` up or down. Return whether it has one that is up.

    Docker would add an endpoint again that its API has disconnected. Raises OSError.
    """
    gateway_links = links.bridged_beside(device, GATEWAY_BRIDGE)
    for link in gateway_links:
        links.isolate_port(link)
        links.set_state(link, is_up=is_up)
    return is_up and bool(gateway_links)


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
    try:
        saved = msgspec.json.decode((root / "containers" / id / "config.v2.json").read_bytes())
        listed = {
            "Id": id,
            "State": "created",
            "Names": [saved["Name"]],
            "Labels": saved["Config"]["Labels"],
            "NetworkSettings": saved["NetworkSettings"],
        }
        return msgspec.convert(listed, ListedContainer)
    except (msgspec.DecodeError, KeyError, TypeError):
        return None
