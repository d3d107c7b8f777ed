"""Servers as values, and the plans for them."""

import msgspec
from tests.unit.docker.adoption.test_planner import bridge

from plait.docker.adoption.adopting import check_kernel
from plait.docker.adoption.facts import Cluster, Kernel, Selection, Server
from plait.docker.adoption.plan import Plan
from plait.docker.adoption.project_planner import ProjectPlanner
from plait.net.devices.inventory import Inventory
from plait.net.docker.containers import Container
from plait.net.docker.networks import PresentNetwork
from plait.net.firewall.listing import Table, of_iptables, of_nft

WEB = bridge("web")
"""Its device is br-web, and its subnet 172.18.0.0/16."""
_HOOKS = "PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"


def container(
    name="app", networks=("web",), *, end=None, config=None, is_running=True, **host_config
) -> Container:
    """`end`: its settings in each network."""
    joined = {
        "NetworkID": "n",
        "EndpointID": "e",
        "MacAddress": "",
        "IPAddress": "172.18.0.2",
        "Gateway": "172.18.0.1",
    }
    shown = {
        "Id": f"id-{name}",
        "Name": f"/{name}",
        "State": {"Running": is_running, "Status": "running" if is_running else "exited"},
        "Config": config or {},
        "HostConfig": {"NetworkMode": "web"} | host_config,
        "NetworkSettings": {"Networks": dict.fromkeys(networks, joined | (end or {}))},
    }
    return msgspec.convert(shown, Container)


def publishing(number="8080", address="", **settings) -> Container:
    return container(PortBindings={"80/tcp": [{"HostIp": address, "HostPort": number}]}, **settings)


def server(*containers: Container, networks=(WEB,), **facts) -> Server:
    present = {network.name: PresentNetwork(network.name, network) for network in networks}
    return Server(host="h2", networks=present, containers=containers, **facts)


def planned(here: Server, cluster=None, **flags) -> Plan:
    planner = ProjectPlanner(here, cluster or Cluster(), **flags)
    planner.adopt(Selection(("web",)))
    return planner.plan


def checked(here: Server, host=None, inside=None, *, egress="allow", **flags) -> Plan:
    """`inside`: the namespace of each container."""
    containers = {member.id: inside or Inventory() for member in here.containers}
    plan = planned(here, **flags)
    check_kernel(plan, here, Kernel(host or Inventory(), containers, {4: "eth0", 6: "eth0"}), egress=egress)
    return plan


def iptables(name: str, *rules: str, tool="iptables") -> Table:
    """`rules`: without "-A"."""
    chains = dict.fromkeys(rule.split()[0] for rule in rules)
    heads = (f":{chain} {'ACCEPT' if chain in _HOOKS else '-'}" for chain in chains)
    return next(
        of_iptables(tool, "\n".join((f"*{name}", *heads, *(f"-A {rule}" for rule in rules), "COMMIT")))
    )


def nft(hook: str, *rules: str, kind="filter", family="inet") -> Table:
    head = f"table {family} own {{", "chain first {", f"type {kind} hook {hook} priority 0; policy accept;"
    return of_nft("\n".join((*head, *rules, "}", "}")))[0]


def verdict(plan: Plan) -> str:
    return "refused" if plan.obstacles else "warned" if plan.warnings else "silent"


def obstacle(plan: Plan) -> str:
    """Return the only one."""
    (only,) = plan.obstacles
    return str(only)
