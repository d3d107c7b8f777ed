"""`make demo DEMO=openstack`: the `openstack` client asks a real Neutron, and Plait carries the packets.

Machines are network namespaces, which are plugged in and booted in Nova's order.
"""

import os
import sys
from time import monotonic

from plait.lab.demo.demo_stage import Stage, soon
from plait.lab.errors import LabError
from tests.cloud import cloud as clouds
from tests.cloud.cloud import Cloud
from tests.cloud.machine import Machine


def main() -> int:
    began = monotonic()
    print("Neutron with MariaDB, and two hosts with Plait's agent: ", end="", flush=True)
    with clouds.running(f"os{os.getpid()}") as cloud:
        print(f"up after {monotonic() - began:.0f} s", flush=True)
        stage = Stage(cloud.lab)
        _create(stage, cloud)
        web, db = _boot(stage, cloud)
        _route(stage, cloud, web, db)
    return stage.summary(began, "docs/how-to/openstack.md")


def _openstack(cloud: Cloud, *commands: str) -> None:
    for command in commands:
        print(f"  $ openstack {command}", flush=True)
    cloud.run(*commands)


def _create(stage: Stage, cloud: Cloud) -> None:
    stage.scene("A user creates two networks, a security group and two ports")
    _openstack(
        cloud,
        "network create front",
        "subnet create front --network front --subnet-range 10.1.0.0/24",
        "network create back",
        "subnet create back --network back --subnet-range 10.2.0.0/24",
        "security group create db",
        "security group rule create db --protocol tcp --dst-port 5432",
        "port create web --network front",
        "port create db --network back --security-group db",
    )

    def has_networks() -> bool:
        listed = stage.prepare("network", "list", "--project", clouds.PROJECT)
        return "10.1.0.0/24" in listed and "10.2.0.0/24" in listed

    stage.claims("Plait has both networks", [soon("it lists their subnets", has_networks)])


def _boot(stage: Stage, cloud: Cloud) -> list[Machine]:
    stage.scene("Two machines boot, and their own hosts answer DHCP")
    machines = []
    for name, host in (("web", "h1"), ("db", "h2")):
        machine = cloud.start(name, host)
        has_address = f" {machine.address}/24 " in machine.exec("ip", "-4", "address", "show", "eth0")
        stage.claim(f"{name} on {host} has Neutron's address {machine.address}", holds=has_address)
        machines.append(machine)
    return machines


def _route(stage: Stage, cloud: Cloud, web: Machine, db: Machine) -> None:
    stage.scene("A router joins the networks, without a network node")
    stage.claim("so far, web does not reach db", holds=not db.accepts(web.namespace, 5432))
    _openstack(cloud, "router create edge", "router add subnet edge front", "router add subnet edge back")
    routed = soon("a connection opens", lambda: db.accepts(web.namespace, 5432))
    stage.claims("web reaches db at port 5432", [routed])
    stage.claim("the security group keeps port 22 closed", holds=not db.accepts(web.namespace, 22))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except LabError as error:
        sys.exit(f"\nError: {error}")
