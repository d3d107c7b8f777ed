"""The pool of a lab: controllers in the fabric, and hosts that run nothing but Open vSwitch.

with Lab.up(hosts=2) as lab:
    lab.pool.start(controllers=2)
"""

import shlex
import signal
import time
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from plait.controller.assignment import assign_hosts
from plait.controller.certificates import PoolCA
from plait.controller.enrolment import enrol
from plait.controller.scripts import commands
from plait.intent.cluster.host_states import Pool, read_pool
from plait.lab.errors import LabError
from plait.lab.host import POOL, LabHost, plait_command
from plait.lab.processes import Process, spawn
from plait.lab.waiting import wait_until
from plait.model.cluster.pool import OPENFLOW_PORT, OVSDB_PORT, AgentlessHost

if TYPE_CHECKING:
    from plait.lab.lab import Lab

_PORTS_APART = 100


class LabPool:
    """Controllers are named `c1`, `c2` …; they share the fabric's address, at ports of their own.

    They ask that address for other names, too.
    """

    def __init__(self, lab: "Lab") -> None:
        self._lab = lab
        self.directory = lab.directory / POOL
        self.authority = self.directory / "authority"

    def start(self, *hosts: str, controllers: int = 1, docker: bool = False, **options: str | int) -> None:
        """Start controllers, add `hosts` (all without any), and wait until they are shared and ready."""
        for number in range(1, controllers + 1):
            self.start_controller(f"c{number}", **options)
        for name in hosts or self._lab.hosts:
            self.add(self._lab.host(name), docker=docker)
        self.wait_settled(*(hosts or self._lab.hosts))

    def start_controller(self, name: str, **options: str | int) -> Process:
        """Start `plait controller` with these options, and wait until the store has it."""
        if not self.authority.exists():
            PoolCA.create(self.authority, time.time())
        settings, apart = self._lab.settings, _PORTS_APART * (int(name[1:]) - 1)
        flags = {
            "name": name,
            "store": settings.agents_store_url,
            "address": settings.underlay_address(0),
            "openflow_port": OPENFLOW_PORT + apart,
            "ovsdb_port": OVSDB_PORT + apart,
            "authority": self.authority,
            "sockets": self.directory / name,
            "dns_upstream": settings.underlay_address(0),
            "log_format": "json",
            **options,
        }
        process = spawn(
            [
                plait_command(),
                "controller",
                *(f"--{key.replace('_', '-')}={flags[key]}" for key in flags if flags[key] != ""),
            ],
            name=name,
            journal=self._lab.journal.path,
            log=self.log(name),
            namespace=settings.fabric,
        )

        def is_known() -> bool:
            if not process.alive:
                raise LabError(f"controller {name} has ended: {self.log(name).read_text()[-500:].strip()}")
            return name in self.records().controllers

        wait_until(is_known, f"controller {name} is in the store", timeout_s=30, every_s=0.05, of=[process])
        return process

    def add(
        self, host: LabHost, *, docker: bool = False, replaces: bool = False, **options: tuple[str, ...]
    ) -> None:
        """Do what `plait host add` does, and run its commands on the host; `options` are of its record."""
        settings, folder = self._lab.settings, host.pki
        record = AgentlessHost(
            name=host.name,
            certificate="",
            underlay_address=host.address,
            underlay_mtu_bytes=settings.underlay_mtu_bytes,
            datapath=settings.datapath,
            bridge_mappings=host.bridge_mappings,
            direct_ranges=settings.direct_ranges(host.index),
            docker=docker,
        )
        record = replace(record, **options)
        authority = PoolCA.read(self.authority)
        controllers = self._lab.frontend.run(
            lambda intent: enrol(intent.store, authority, record, folder=folder, replaces=replaces)
        )
        for command in commands(record, controllers, folder):
            host.switch.vsctl(*shlex.split(command)[1:])
        if docker and not replaces:
            self.start_relay(host)

    def add_arguments(self, host: LabHost) -> list[str]:
        """Return the arguments of `plait host add` itself, whose script waits some seconds longer."""
        settings = self._lab.settings
        return [
            host.name,
            f"--underlay-address={host.address}",
            f"--datapath={settings.datapath}",
            f"--authority={self.authority}",
            f"--files={host.pki}",
            *(f"--bridge-mapping={mapping}" for mapping in host.bridge_mappings),
            *(f"--direct-range={prefix}" for prefix in settings.direct_ranges(host.index)),
        ]

    def start_relay(self, host: LabHost) -> Process:
        """Start `plait docker relay` on a host."""
        places = f"--ovsdb=unix:{host.switch.db_socket}", f"--plugins={host.directory / 'plugins'}"
        state = f"--state-dir={host.directory / 'state'}"
        return spawn(
            [plait_command(), "docker", "relay", *places, f"--engine={host.docker_socket}", state],
            name=f"{host.name}/relay",
            journal=host.journal.path,
            log=host.directory / "relay.log",
            namespace=host.namespace,
        )

    def wait_settled(self, *hosts: str, timeout_s: float = 60) -> None:
        """Wait until `hosts` call all controllers, which all run; no claim will move, and all is well."""

        def is_settled() -> bool:
            pool = self.records()
            controllers = pool.controllers.values()
            are_called = all(self.process(each.name) and {*hosts} <= {*each.callers} for each in controllers)
            wanted = assign_hosts(pool.hosts, controllers, pool.claims)
            return bool(controllers) and are_called and wanted.items() <= pool.claims.items()

        wait_until(is_settled, "the controllers share their hosts", timeout_s=timeout_s, every_s=0.05)
        self._lab.wait_ready(*hosts, timeout_s=timeout_s)

    def records(self) -> Pool:
        return self._lab.frontend.run(lambda intent: read_pool(intent.store))

    def process(self, name: str) -> Process | None:
        """The running controller; None if there is none."""
        return self._lab.journal.process(name)

    def kill(self, name: str, number: signal.Signals = signal.SIGKILL) -> None:
        """End a controller and wait until it is gone; SIGTERM is a clean shutdown."""
        if (process := self.process(name)) is None:
            raise LabError(f"controller {name} does not run: start it first, its log is {self.log(name)}")
        process.kill(number)

    def log(self, name: str) -> Path:
        return self.directory / f"{name}.log"
