"""`make demo DEMO=vm`: a guest of a real libvirt runs beside a container, and migrates under traffic."""

import os
import sys
from time import monotonic

from tests.support.daemons.libvirt import Libvirt, Shell, accepts, blocks

from plait.lab.demo.demo_stage import Stage, soon
from plait.lab.demo.progress import showing_progress
from plait.lab.engine import start_engines
from plait.lab.errors import LabError
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger

ADDRESS = "10.7.0.10"
(PREPARE,) = blocks("libvirt.md", "sh h1 h2")
CREATE, START, MIGRATE, *_ = blocks("libvirt.md", "sh h1")


@showing_progress()
def main() -> int:
    began = monotonic()
    print("Two hosts with libvirt, and Docker on the second: ", end="", flush=True)
    with Lab.up(f"vm{os.getpid()}", hosts=2, provider=True) as lab:
        lab.start_agents(docker=True, timeout_s=90)
        h1, h2 = map(Libvirt, lab.hosts.values())
        for hypervisor in (h1, h2):
            hypervisor.start()
            hypervisor.follow(PREPARE)
        docker = start_engines([h2.host])["h2"]
        print(f"up after {monotonic() - began:.0f} s", flush=True)
        stage = Stage(lab)
        stage.scene("A machine boots on h1 with a network and a MAC, and a container starts on h2")
        _follow(h1, f"{CREATE}plait rule add servers --protocol icmp\n{START}")
        for words in (
            "network create -d plait --ipam-driver plait -o plait.network=machines machines",
            f"run -d --name web --network machines {IMAGE} httpd -f",
        ):
            print(f"  $ docker {words}", flush=True)
            docker.docker(*words.split())
        container = str(docker.namespaces()["web"])
        with Shell(container, ADDRESS) as guest:
            stage.claim("the machine fetches http://web/", holds=guest.run("wget -qO- web") == "it works")
            pinged = docker.docker("exec", "web", "ping", "-c", "1", "vm-1")
            stage.claim("the container pings vm-1", holds=f"from {ADDRESS}" in pinged)
            stage.claim("the security group closes port 23", holds=not accepts(container, ADDRESS, 23))
            _migrate(stage, h1, h2, container=container, guest=guest)
    return stage.summary(began, "docs/how-to/libvirt.md")


def _follow(hypervisor: Libvirt, commands: str) -> None:
    for line in commands.splitlines():
        print(f"  {' ' if line[0] == ' ' else '$'} {line}", flush=True)
    hypervisor.follow(commands)


def _migrate(stage: Stage, h1: Libvirt, h2: Libvirt, *, container: str, guest: Shell) -> None:
    stage.scene("The machine migrates under the container's traffic, without a command of Plait")
    pings = Pinger(container, [ADDRESS], interval_s=0.02).start()
    _follow(h1, MIGRATE.replace("qemu+ssh://h2/system", h2.uri))
    stage.claim("an open TCP connection goes on", holds=guest.run("echo there") == "there")
    stage.show([f"lost pings, at 50 a second: {pings.stop(wait_s=2).lost}"])
    moved = soon("its host is h2", lambda: " h2\n" in stage.prepare("port", "show", "vm-1"))
    stage.claims("the port has followed to h2", [moved])
    stage.claim("port 23 stays closed", holds=not accepts(container, ADDRESS, 23))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except LabError as error:
        sys.exit(f"\nError: {error}")
