"""OVN in a lab: its databases and ovn-northd beside the hosts, and ovn-controller on each of them.

It is the newest release that can be had, which `scripts/ovn` unpacks.
Source: ovn-architecture(7), ovn-controller(8).
"""

import subprocess
from collections.abc import Container
from functools import cache
from pathlib import Path

from plait.lab.errors import LabError
from plait.lab.host import BRIDGE, OUTSIDE_BRIDGE, PHYSICAL, LabHost
from plait.lab.lab import Lab
from plait.lab.processes import Process, spawn
from plait.lab.switch import run
from plait.lab.waiting import wait_until

UNPACK = Path(__file__).parents[3] / "scripts" / "ovn"
SB_PORT = 6642
PROBE_MS = 180_000
"""The default of 5 s is too short for a busy machine: a connection that is cut is built up from nothing."""


@cache
def root() -> Path:
    """Return the folder in which OVN is unpacked. The first call in a checkout downloads it."""
    done = subprocess.run([UNPACK], capture_output=True, text=True, check=False)
    if done.returncode:
        raise LabError(f"OVN can't be unpacked: {done.stderr.strip()}; run scripts/ovn as root")
    return Path(done.stdout.strip())


def program(name: str) -> str:
    return str(root() / "run" / name)


def version() -> str:
    """Return the version as ovn-northd prints it, such as 26.03.1."""
    return run((program("ovn-northd"), "--version")).split()[1]


class LabOvn:
    """`north` and `south` are the sockets of the databases. `monitor_all`: each host reads all of `south`.

    In a lab with an outside, all hosts are gateways, except those `without_uplink`.
    """

    def __init__(self, lab: Lab, *, monitor_all: bool = False, without_uplink: Container[str] = ()) -> None:
        self._without_uplink = without_uplink
        self._lab = lab
        self._directory = lab.directory / "ovn"
        self.north, self.south = (self._directory / f"{short}.sock" for short in ("nb", "sb"))
        self._env = {
            f"{whose}_{what}DIR": str(self._directory)
            for whose in ("OVS", "OVN")
            for what in ("RUN", "LOG", "DB", "SYSCONF")
        }
        self._start_central()
        for host in lab.hosts.values():
            self._join(host, monitor_all=monitor_all)

    def nbctl(self, *arguments: str) -> str:
        return self._ctl("ovn-nbctl", f"--db=unix:{self.north}", *arguments)

    def start_controller(self, host: LabHost) -> None:
        directory = {f"OVN_{what}DIR": str(host.switch.rundir) for what in ("RUN", "LOG", "SYSCONF")}
        log = host.switch.rundir / "ovn-controller.log"
        spawn(
            [program("ovn-controller"), f"unix:{host.switch.db_socket}", "-vconsole:off", "-vsyslog:off",
             f"--log-file={log}"],
            name=_controller(host),
            journal=self._lab.journal.path,
            log=log.with_suffix(".out"),
            namespace=host.namespace,
            env=host.switch.env | directory,
        )  # fmt: skip

    def kill_controller(self, host: LabHost) -> None:
        """Kill it and wait until it is gone. Its bridge, flows and tunnels stay."""
        self._controller_of(host).kill()

    def stop_controller(self, host: LabHost) -> None:
        """Have it end as its service does: it removes its tunnels."""
        process = self._controller_of(host)
        socket = host.switch.rundir / f"ovn-controller.{process.id.pid}.ctl"
        run((program("ovn-appctl"), f"--target={socket}", "exit"))
        if not process.id.wait_gone(20):
            raise LabError(f"ovn-controller of {host.name} does not end: see its log in {socket.parent}")

    def _controller_of(self, host: LabHost) -> Process:
        process = self._lab.journal.process(_controller(host))
        if process is None:
            raise LabError(f"ovn-controller of {host.name} does not run: start it first")
        return process

    def _start_central(self) -> None:
        self._directory.mkdir()
        for socket, database, table in (
            (self.north, "OVN_Northbound", "NB"),
            (self.south, "OVN_Southbound", "SB"),
        ):
            file = socket.with_suffix(".db")
            schema = root() / "usr/share/ovn" / f"ovn-{socket.stem}.ovsschema"
            run((program("ovsdb-tool"), "create", str(file), str(schema)))
            remotes = (f"--remote=punix:{socket}", f"--remote=db:{database},{table}_Global,connections")
            self._spawn(f"ovsdb-{socket.stem}", "ovsdb-server", str(file), *remotes)
            wait_until(socket.exists, f"ovsdb-server opens {socket}")
        databases = f"--ovnnb-db=unix:{self.north}", f"--ovnsb-db=unix:{self.south}"
        self._spawn("northd", "ovn-northd", *databases)
        probe = f"options:northd_probe_interval={PROBE_MS}"
        self.nbctl("init", "--", "set", "nb_global", ".", probe)
        listen = f"ptcp:{SB_PORT}:{self._lab.settings.underlay_address(0)}"
        self._ctl(
            "ovn-sbctl", f"--db=unix:{self.south}", "init", "--", "set-connection", listen,
            "--", "set", "connection", ".", f"inactivity_probe={PROBE_MS}",
        )  # fmt: skip

    def _join(self, host: LabHost, *, monitor_all: bool) -> None:
        settings = self._lab.settings
        ids = {
            "hostname": host.name,
            "system-id": host.name,
            "ovn-remote": f"tcp:{settings.underlay_address(0)}:{SB_PORT}",
            "ovn-encap-type": "geneve",
            "ovn-encap-ip": host.address,
            "ovn-bridge-datapath-type": settings.datapath,
            "ovn-remote-probe-interval": PROBE_MS,
            "ovn-openflow-probe-interval": PROBE_MS // 1000,
            "ovn-monitor-all": "true" if monitor_all else "false",
        }
        if settings.outside and host.name not in self._without_uplink:
            uplink = {"ovn-bridge-mappings": f"{PHYSICAL}:{OUTSIDE_BRIDGE}"}
            # Without it each host routes into VLANs with the router's MAC, and switches learn that anywhere.
            uplink["ovn-chassis-mac-mappings"] = f"{PHYSICAL}:02:ee:0c:00:00:{host.index:02x}"
            ids |= uplink | {"ovn-cms-options": "enable-chassis-as-gw"}
        pairs = [f'external_ids:{key}="{value}"' for key, value in ids.items()]
        host.switch.vsctl("set", "open_vswitch", ".", *pairs)
        self.start_controller(host)
        wait_until(
            lambda: BRIDGE in host.switch.vsctl("list-br"), f"ovn-controller of {host.name} has its bridge"
        )

    def _spawn(self, name: str, command: str, *arguments: str) -> None:
        log = self._directory / f"{name}.log"
        control = f"--unixctl={self._directory}/{name}.ctl"
        spawn(
            [program(command), *arguments, "-vconsole:off", "-vsyslog:off", f"--log-file={log}", control],
            name=name,
            journal=self._lab.journal.path,
            log=log.with_suffix(".out"),
            namespace=self._lab.settings.fabric,
            env=self._env,
        )

    def _ctl(self, command: str, *arguments: str) -> str:
        return run((program(command), *arguments), env=self._env)


def _controller(host: LabHost) -> str:
    return f"{host.name}/ovn-controller"
