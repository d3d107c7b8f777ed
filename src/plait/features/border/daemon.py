"""The GoBGP that an agent runs for its neighbours. It outlives the agent, so that their sessions do.

Its API is a Unix socket in a folder that only root may enter, because any client could redirect traffic.
Source: the format of gobgpd.conf, as GoBGP 3.10 reads it.
"""

import json
import re
import shutil
import signal
from collections.abc import Sequence
from contextlib import suppress
from hashlib import blake2b
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from plait.features.border.model import BgpNeighbour
from plait.model.border import BGP_PORT
from plait.model.messages import PlaitError
from plait.net import programs, reexec, sockets
from plait.net.files import read_secret, write_secret
from plait.net.process_id import ProcessId

HOLD_S = 9
_STOP_S = 5.0
_AS_MISMATCH = re.compile(r"as number mismatch expected \d+, received (\d+)")


class DaemonUnusable(PlaitError):
    """GoBGP can't be started."""


class Daemon:
    """The GoBGP of the agent that listens at `agent_socket`. Calls block.

    `wrong_asns`: the AS numbers with which neighbours were refused, by address.
    """

    def __init__(self, agent_socket: Path) -> None:
        self.folder = agent_socket.absolute().with_suffix(".bgp")
        self.api = f"unix://{self.folder}/api"
        self.wrong_asns: dict[str, int] = {}
        self._config, self._pid, self._log = (self.folder / name for name in ("config", "pid", "log"))
        self._child: programs.Child | None = None

    @property
    def process(self) -> ProcessId | None:
        """The running daemon."""
        if self._child is not None:
            self._child.poll()  # Collect a child that has ended.
        process = ProcessId.read(self._pid)
        return process if process is not None and process.alive else None

    def ensure(self, address: str, neighbours: Sequence[BgpNeighbour]) -> None:
        """Run it at a local address, with these neighbours. Raises DaemonUnusable, OSError."""
        wanted, process = configuration(address, neighbours), self.process
        actual = json.loads(read_secret(self._config) or b"{}")
        if process is None or actual.get("global") != wanted["global"]:
            self.stop()
            self._start(address, wanted)
        elif actual != wanted:
            write_secret(self._config, json.dumps(wanted).encode())
            process.signal(signal.SIGHUP)  # The sessions of unchanged neighbours stay.
        self._read_log()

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
        try:
            sockets.bound("tcp", address, BGP_PORT).close()
        except OSError as error:
            reason, _ = sockets.refusal("tcp", BGP_PORT, error.errno or 0)
            problem = f"GoBGP can't listen at TCP port {BGP_PORT} of {address}, because {reason}"
            raise DaemonUnusable(problem, "free that port") from None
        self.folder.mkdir(mode=0o700)
        write_secret(self._config, json.dumps(config).encode())
        options = ["--config-type=json", f"--config-file={self._config}", f"--api-hosts={self.api}"]
        self._child = programs.launch_daemon(program, *options, "--pprof-disable", log=self._log)
        try:
            ProcessId.of_child(self._child.pid).write(self._pid)
        except OSError:
            self._child.kill()  # No later agent would find it.
            raise

    def _read_log(self) -> None:
        """Take the refused AS numbers from the log, because the API has no reason for a failed session."""
        lines = self._log.read_text(errors="replace").splitlines()
        if lines:
            self._log.write_bytes(b"")
        for line in lines:
            if mismatch := _AS_MISMATCH.search(line):
                with suppress(ValueError, KeyError):
                    self.wrong_asns[json.loads(line)["Key"]] = int(mismatch[1])


def router_id(address: str) -> str:
    """Return the BGP identifier of a host: its address, or a digest of an IPv6 address (RFC 6286)."""
    if ":" not in address:
        return address
    return str(IPv4Address(b"\x0a" + blake2b(address.encode(), digest_size=3).digest()))


def configuration(address: str, neighbours: Sequence[BgpNeighbour]) -> dict[str, Any]:
    """Return GoBGP's configuration. It exports only its own routes, because hosts forward for no others."""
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
    exported = {"export-policy-list": ["own"], "default-export-policy": "reject-route"}
    return {
        "global": {"config": speaker, "apply-policy": {"config": exported}},
        "policy-definitions": [{"name": "own", "statements": [own_routes]}],
        "neighbors": [_session(address, neighbour) for neighbour in neighbours],
    }


def _session(address: str, neighbour: BgpNeighbour) -> dict[str, Any]:
    return {
        "config": {"neighbor-address": neighbour.address, "peer-as": neighbour.asn},
        "transport": {"config": {"local-address": address}},
        "ebgp-multihop": {"config": {"enabled": neighbour.asn != neighbour.local_asn, "multihop-ttl": 64}},
        "timers": {"config": {"hold-time": HOLD_S, "connect-retry": 1, "idle-hold-time-after-reset": 1}},
        "afi-safis": [{"config": {"afi-safi-name": "l2vpn-evpn"}}],
    }
