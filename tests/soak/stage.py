"""The lab for faults: five hosts, three members of etcd, Docker on one host, GoBGP if a plane needs it."""

import json
import random
import struct
from pathlib import Path

import pytest
from tests.support.daemons import gobgp

from plait.lab.engine import Engine
from plait.lab.errors import CommandError
from plait.lab.host import LabHost
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.storage import EtcdMember
from plait.lab.switch import run
from plait.lab.waiting import wait_until

HOSTS, MEMBERS = 5, 3


class Stage:
    """A lab whose agents have a cluster's options but for a given `reach`, and each its own wall clock."""

    def __init__(self, lab: Lab, reach: str, choose: random.Random) -> None:
        self.lab = lab
        self.choose = choose
        self._reach = reach
        self._wall_clock = lab.directory / "wall_clock.so"
        self.engine = Engine(lab.host(f"h{HOSTS}"))
        self.speakers: dict[str, gobgp.HostGobgp] = {}

    def begin(self) -> None:
        source = Path(__file__).with_name("wall_clock.c")
        run(("gcc", "-O2", "-shared", "-fPIC", "-o", str(self._wall_clock), str(source)))
        if "evpn" in self._reach:
            self.speakers = dict(zip(self.lab.hosts, gobgp.join(self.lab.hosts.values()), strict=True))
        for host in self.lab.hosts.values():
            self.set_clock(host, 0)
            self.start_agent(host)
        self.wait_ready(timeout_s=60)
        self.engine.start()

    def start_agent(self, host: LabHost) -> None:
        with pytest.MonkeyPatch.context() as patched:
            patched.setenv("LD_PRELOAD", str(self._wall_clock))
            patched.setenv("WALL_CLOCK", str(host.directory / "clock"))
            reach = {"reach": self._reach} if self._reach else {}
            host.start_agent(docker=host is self.engine.host, **reach)

    def wait_ready(self, *, timeout_s: float) -> None:
        """Wait for agents and sessions of BGP. No single fault can, because another one may still last."""
        for speaker in self.speakers.values():
            speaker.wait_established(len(self.speakers) - 1)
        self.lab.wait_ready(*self.lab.hosts, timeout_s=timeout_s)

    def set_clock(self, host: LabHost, ahead_s: int) -> None:
        """Set the clock of a host's agent and resolver; in place, because they have the file mapped."""
        (clock := host.directory / "clock").touch()
        with clock.open("r+b") as file:
            file.write(struct.pack("q", ahead_s))

    def etcdctl(self, member: EtcdMember, *arguments: str) -> str:
        command = ("etcdctl", f"--endpoints={member.url}", "--write-out=json", *arguments)
        return run(("ip", "netns", "exec", self.lab.settings.fabric, *command))

    def leader(self) -> EtcdMember:
        def leads(member: EtcdMember) -> bool:
            status = json.loads(self.etcdctl(member, "endpoint", "status"))[0]["Status"]
            return status.get("leader") == status["header"]["member_id"]

        return wait_until(lambda: next(filter(leads, self.lab.storage.members), None), "etcd has a leader")

    def offer_to_docker(self, network: str) -> None:
        """Its containers are in the security group of the network's name."""
        options = ("--opt", f"plait.network={network}", "--opt", f"plait.groups={network}")
        drivers = ("--driver", "plait", "--ipam-driver", "plait")
        self.engine.docker("network", "create", *drivers, *options, network)

    def container_reaches(self, network: str, name: str) -> bool:
        """Whether a new container of Docker finds an endpoint by its name, and gets an answer."""
        try:
            self.engine.docker("run", "--rm", "--network", network, IMAGE, "ping", "-c1", "-W2", name)
        except CommandError:
            return False
        return True
