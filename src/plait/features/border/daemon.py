"""The GoBGP that an agent runs for its neighbours. It outlives the agent, so that their sessions do.

Its API is a Unix socket in a folder that only root may enter, because any client could redirect traffic.
Source: the format of gobgpd.conf, as GoBGP 3.10 reads it.
"""

import errno
import json
import re
import shutil
import signal
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from plait.features.border.endings import Ending, endings_in
from plait.features.border.model import HOLD_S, BgpNeighbour, router_id
from plait.features.border.routing_daemons import claim_times
from plait.model.messages import PlaitError
from plait.model.routing.border import BGP_PORT
from plait.model.routing.route_targets import PRIVATE_PATTERN
from plait.net.disk.files import read_secret, write_secret
from plait.net.processes import programs, reexec
from plait.net.processes.process_id import ProcessId
from plait.net.transport import sockets

_STOP_S = 5.0
_NO_LISTENER = -1


class DaemonUnusable(PlaitError):
    """GoBGP can't be started."""


class AddressMissing(DaemonUnusable):
    """No device has the address for GoBGP."""


class Daemon:
    """The GoBGP of the agent that listens at `agent_socket`. Calls block.

    `endings`: why each neighbour's last session has ended, by address. `listens`: it accepts connections.
    Beside a routing daemon of the host, it only connects.
    """

    def __init__(self, agent_socket: Path) -> None:
        self.folder = agent_socket.absolute().with_suffix(".bgp")
        self.api = f"unix://{self.folder}/api"
        self.endings: dict[str, Ending] = {}
        self.listens = True
        self._config, self._pid, self._log = (self.folder / name for name in ("config", "pid", "log"))
        self._child: programs.Child | None = None

    @property
    def process(self) -> ProcessId | None:
        """The running daemon."""
        if self._child is not None:
            self._child.poll()  # Collect a child that has ended.
        process = ProcessId.read(self._pid)
        return process if process is not None and process.alive else None

    def ensure(self, address: str, neighbours: Sequence[BgpNeighbour], targets: Collection[str]) -> None:
        """Run it at a local address, with these neighbours and imports. Raises DaemonUnusable, OSError."""
        wanted, process = configuration(address, neighbours, targets), self.process
        actual = json.loads(read_secret(self._config) or b"{}")
        if process is not None and actual:
            self._keep_sessions(address, actual, wanted)
        if actual.get("neighbors") != wanted["neighbors"]:
            self.endings.clear()
        if process is None or actual.get("global") != wanted["global"]:
            self.stop()
            self._start(address, configuration(address, neighbours, targets))
        elif actual != wanted:
            write_secret(self._config, json.dumps(wanted).encode())
            process.signal(signal.SIGHUP)  # The sessions of unchanged neighbours stay.
        self._read_log()

    def _keep_sessions(self, address: str, actual: dict[str, Any], wanted: dict[str, Any]) -> None:
        """Keep in `wanted` the running settings whose change would end sessions for no present need."""
        self.listens = actual["global"]["config"].get("port") != _NO_LISTENER
        if not self.listens or any(at > self._pid.stat().st_mtime for at in claim_times(address)):
            wanted["global"]["config"]["port"] = _NO_LISTENER
        for session in wanted["neighbors"]:
            if {key: session[key] for key in session.keys() - {"as-path-options"}} in actual["neighbors"]:
                del session["as-path-options"]  # Plait 0.5.0 has begun this session.

    def stop(self) -> None:
        """End it, and remove its files."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            if (process := self.process) is not None:
                process.signal(number)
                process.wait_gone(_STOP_S)
        shutil.rmtree(self.folder, ignore_errors=True)

    def stop_if_outdated(self) -> None:
        """End it if its program or a library was replaced, so that `ensure` starts the new one."""
        with suppress(OSError):  # It is ending.
            process = self.process
            if process is not None and reexec.is_outdated(process.pid) and shutil.which("gobgpd"):
                self.stop()

    def _start(self, address: str, config: dict[str, Any]) -> None:
        if (program := shutil.which("gobgpd")) is None:
            raise DaemonUnusable("GoBGP is not installed", "apt-get install gobgpd")
        self.listens = not any(claim_times(address))
        try:
            sockets.bound("tcp", address, BGP_PORT if self.listens else 0).close()
        except OSError as error:
            reason, _ = sockets.refusal("tcp", BGP_PORT, error.errno or 0, address)
            problem = f"GoBGP can't listen at TCP port {BGP_PORT} of {address}, because {reason}"
            if error.errno == errno.EADDRNOTAVAIL:
                raise AddressMissing(problem) from None
            if error.errno != errno.EADDRINUSE:
                raise DaemonUnusable(problem) from None
            self.listens = False
        if not self.listens:
            config["global"]["config"]["port"] = _NO_LISTENER
        self.folder.mkdir(mode=0o700)
        write_secret(self._config, json.dumps(config).encode())
        options = ["--config-type=json", f"--config-file={self._config}", f"--api-hosts={self.api}"]
        usage = programs.run(program, "--help")
        if "--metrics-path" in usage.stdout + usage.stderr:
            options.append("--metrics-path=")  # Otherwise it listens at TCP port 6060.
        self._child = programs.launch_daemon(program, *options, "--pprof-disable", log=self._log)
        try:
            ProcessId.of_child(self._child.pid).write(self._pid)
        except OSError:
            self._child.kill()  # No later agent would find it.
            raise

    def _read_log(self) -> None:
        lines = self._log.read_text(errors="replace").splitlines()
        if lines:
            self._log.write_bytes(b"")
        self.endings.update(endings_in(lines))


def configuration(
    address: str, neighbours: Sequence[BgpNeighbour], targets: Collection[str]
) -> dict[str, Any]:
    """Return GoBGP's configuration. It exports only its own routes, and imports only those with `targets`.

    Other hosts of Plait may have this AS behind an eBGP spine. Their routes can't loop, because no host
    passes a route on. Any other route with this AS may be a copy of this cluster's, and is rejected.
    """
    own_routes = {
        "name": "local",
        "conditions": {"bgp-conditions": {"route-type": "local"}},
        "actions": {"route-disposition": "accept-route"},
    }
    speaker = {
        "as": neighbours[0].local_asn,
        "router-id": router_id(address),
        "local-address-list": [address],
    }
    shared_routes = {
        "name": "targeted",
        "conditions": {"bgp-conditions": {"match-ext-community-set": {"ext-community-set": "targets"}}},
        "actions": {"route-disposition": "accept-route"},
    }
    looped = {"match-as-path-set": {"as-path-set": "own"}}
    # GoBGP 3.10 inverts only the match of a route's last community, so no condition is inverted.
    loops = (
        ("returned", {"next-hop-in-list": [address]}, "reject-route"),
        ("clustered", looped | {"match-ext-community-set": {"ext-community-set": "private"}}, "accept-route"),
        ("looped", looped, "reject-route"),
    )
    loop_checks = [
        {"name": name, "conditions": {"bgp-conditions": conditions}, "actions": {"route-disposition": action}}
        for name, conditions, action in loops
    ]
    patterns = [f"rt:^{_pattern(target)}$" for target in sorted(targets)] or ["rt:^none$"]
    sets = {
        "ext-community-sets": [
            {"ext-community-set-name": "targets", "ext-community-list": patterns},
            {"ext-community-set-name": "private", "ext-community-list": [f"rt:^{PRIVATE_PATTERN}$"]},
        ],
        "as-path-sets": [{"as-path-set-name": "own", "as-path-list": [f"_{neighbours[0].local_asn}_"]}],
    }
    exported = {"export-policy-list": ["own"], "default-export-policy": "reject-route"}
    imported = {"import-policy-list": ["own", "shared"], "default-import-policy": "reject-route"}
    return {
        "global": {"config": speaker, "apply-policy": {"config": exported | imported}},
        "defined-sets": {"bgp-defined-sets": sets},
        "policy-definitions": [
            {"name": "own", "statements": [own_routes]},
            {"name": "shared", "statements": [*loop_checks, shared_routes]},
        ],
        "neighbors": [_session(address, neighbour) for neighbour in neighbours],
    }


def _pattern(target: str) -> str:
    """Return a target as a regular expression. GoBGP writes an AS of four bytes like 1.10."""
    admin, _, number = target.rpartition(":")
    if admin.isdecimal():
        return rf"({admin}|{int(admin) >> 16}\.{int(admin) & 0xFFFF}):{number}"
    return f"[0-9.]+:{number}" if admin == "*" else re.escape(target)


def _session(address: str, neighbour: BgpNeighbour) -> dict[str, Any]:
    return {
        "config": {"neighbor-address": neighbour.address, "peer-as": neighbour.asn},
        "transport": {"config": {"local-address": address}},
        "ebgp-multihop": {"config": {"enabled": neighbour.asn != neighbour.local_asn, "multihop-ttl": 64}},
        "as-path-options": {"config": {"allow-own-as": 255}},
        "timers": {"config": {"hold-time": HOLD_S, "connect-retry": 1, "idle-hold-time-after-reset": 1}},
        "afi-safis": [{"config": {"afi-safi-name": "l2vpn-evpn"}}],
    }
