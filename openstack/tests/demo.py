"""`make demo DEMO=openstack`: the `openstack` client asks a real Neutron, and Plait carries the packets.

Machines are network namespaces, which are plugged in and booted in Nova's order.
"""

import os
import re
import sys
from time import monotonic

from plait.lab.demo.demo_stage import Stage, soon
from plait.lab.demo.progress import showing_progress
from plait.lab.errors import LabError
from tests.cloud import cloud as clouds
from tests.cloud.cloud import Cloud
from tests.cloud.machine import Machine

FLOATING_IP = "203.0.113.210"


@showing_progress()
def main() -> int:
    began = monotonic()
    print("Neutron with MariaDB, and two hosts with Plait's agent: ", end="", flush=True)
    with clouds.running(f"os{os.getpid()}") as cloud:
        print(f"up after {monotonic() - began:.0f} s", flush=True)
        stage = Stage(cloud.lab)
        _list_agents(stage, cloud)
        _create(stage, cloud)
        web, db = _boot(stage, cloud)
        _route(stage, cloud, web, db)
        _explain(stage)
        _publish(stage, cloud, db)
        _stop_control_plane(stage, cloud, web, db)
    return stage.summary(began, "docs/how-to/openstack.md")


def _openstack(cloud: Cloud, *commands: str) -> str:
    for command in commands:
        print(f"  $ openstack {command}", flush=True)
    return cloud.run(*commands)


def _list_agents(stage: Stage, cloud: Cloud) -> None:
    stage.scene("Each host has one agent, and there is none for L3, DHCP or metadata")
    reported = soon("both hosts have reported", lambda: len(list(cloud.api.agents())) == 2)
    printed = _openstack(cloud, "network agent list -c Host -c Alive -c Binary")
    stage.show(re.findall(r"[+|].*", printed))
    stage.claims(
        "Neutron lists both hosts", [reported, ("as Plait agents", printed.count("plait-agent") == 2)]
    )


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
        stage.claim(f"{name} on {host} has Neutron's address {machine.address}", holds=_has_address(machine))
        machines.append(machine)
    return machines


def _route(stage: Stage, cloud: Cloud, web: Machine, db: Machine) -> None:
    stage.scene("A router joins the networks, without a network node")
    stage.claim("so far, web does not reach db", holds=not db.accepts(web.namespace, 5432))
    _openstack(cloud, "router create edge", "router add subnet edge front", "router add subnet edge back")
    routed = soon("a connection opens", lambda: db.accepts(web.namespace, 5432))
    stage.claims("web reaches db at port 5432", [routed])
    stage.claim("the security group keeps port 22 closed", holds=not db.accepts(web.namespace, 22))


def _explain(stage: Stage) -> None:
    stage.scene("Plait explains the closed port, by Neutron's names")
    printed = stage.plait("-p", clouds.PROJECT, "why", "web", "db", "--port", "22", status=1)
    short = re.sub(r"\b(\w{8})-[\w-]{27}", r"\1…", printed)
    stage.show(re.findall(r"^(?:does not pass|  way|  into).*", short, re.M))
    is_named = re.search(r'denied by default of group \S+ "db"', printed) is not None
    stage.claim("the answer names the security group", holds=is_named)


def _publish(stage: Stage, cloud: Cloud, db: Machine) -> None:
    stage.scene("A floating IP is served by its machine's own host")
    _openstack(
        cloud,
        "network create outside --external --provider-network-type flat --provider-physical-network out",
        "subnet create outside --network outside --subnet-range 203.0.113.0/24",
        "router set edge --external-gateway outside --fixed-ip ip-address=203.0.113.2",
        f"floating ip create outside --floating-ip-address {FLOATING_IP} --port db",
    )
    opens = soon("a connection opens", lambda: db.accepts(cloud.lab.outside.far, 5432, at=FLOATING_IP))
    is_active = soon("Neutron shows it as ACTIVE", lambda: next(cloud.api.ips()).status == "ACTIVE")
    stage.claims(f"a client outside reaches db at {FLOATING_IP}", [opens, is_active])


def _stop_control_plane(stage: Stage, cloud: Cloud, web: Machine, db: Machine) -> None:
    stage.scene("Neutron, its database and Plait's store are killed, and the hosts go on")
    cloud.neutron.kill()
    cloud.database.kill()
    cloud.lab.storage.stop()
    web.exec("ip", "-4", "address", "flush", "eth0")
    web.boot()
    stage.claim("web drops its address, and gets it again by DHCP", holds=_has_address(web))
    routed = soon("a connection opens", lambda: db.accepts(web.namespace, 5432))
    stage.claims("web reaches db through the router", [routed])
    published = soon("a connection opens", lambda: db.accepts(cloud.lab.outside.far, 5432, at=FLOATING_IP))
    stage.claims("the floating IP answers", [published])
    stage.claim("port 22 stays closed", holds=not db.accepts(web.namespace, 22))


def _has_address(machine: Machine) -> bool:
    return f" {machine.address}/24 " in machine.exec("ip", "-4", "address", "show", "eth0")


if __name__ == "__main__":
    try:
        sys.exit(main())
    except LabError as error:
        sys.exit(f"\nError: {error}")
