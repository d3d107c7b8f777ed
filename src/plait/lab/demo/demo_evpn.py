"""`plait lab demo evpn`: a Compose project of an encrypted cluster joins a fabric of FRR."""

from time import monotonic

from plait.lab.demo.demo_compose import Server, compose_to_plug_in
from plait.lab.demo.demo_stage import Check, Stage, soon
from plait.lab.demo.progress import showing_progress
from plait.lab.engine import require_docker, start_engines
from plait.lab.lab import Lab
from plait.lab.leaves import CLUSTER_ASN, ROUTER_VNI, SWITCHES, Fabric
from plait.lab.rack import ASN, VNI

WEB, API, DB = "10.1.0.10", "10.2.0.10", "10.4.0.10"
PROJECT = f"""\
x-service: &service {{image: lab, command: httpd -f, stop_signal: SIGKILL}}
services:
  web: {{<<: *service, networks: {{web: {{ipv4_address: {WEB}, ipv6_address: "fd00:1::10"}}}}}}
  api: {{<<: *service, networks: {{apps: {{ipv4_address: {API}, ipv6_address: "fd00:2::10"}}}}}}
  db: {{<<: *service, networks: {{private: {{ipv4_address: {DB}}}}}}}
networks:
  web:
    driver: plait
    driver_opts: {{plait.network: web}}
    enable_ipv6: true
    ipam: {{driver: plait, config: [{{subnet: 10.1.0.0/24}}, {{subnet: "fd00:1::/64"}}]}}
  apps:
    driver: plait
    driver_opts: {{plait.network: apps, plait.router: edge}}
    enable_ipv6: true
    ipam: {{driver: plait, config: [{{subnet: 10.2.0.0/24}}, {{subnet: "fd00:2::/64"}}]}}
  private:
    driver: plait
    ipam: {{driver: plait, config: [{{subnet: 10.4.0.0/24}}]}}
"""


@showing_progress()
def main(name: str | None = None) -> int:
    """Play the demo in a temporary lab, and return the exit code. Raises LabError."""
    require_docker()
    compose, began = compose_to_plug_in(), monotonic()
    print("Two hosts with Docker, and a fabric of FRR with two spines: ", end="", flush=True)
    with Lab.up(name, hosts=2 + SWITCHES, provider=True, cluster=True, rack=SWITCHES) as lab:
        lab.start_agents(docker=True)
        stage, fabric = Stage(lab), Fabric(lab)
        fabric.start(leaves=1)
        h1, h2 = (Server(engine, compose, PROJECT) for engine in start_engines(lab.members.values()).values())
        print(f"up after {monotonic() - began:.0f} s", flush=True)
        _share(stage, fabric, h1)
        _add_leaf(stage, fabric)
        _route(stage, fabric, h2)
        _replace(stage, h1)
    return stage.summary(began, "docs/how-to/evpn.md")


def _reaches(stage: Stage, machine: str, address: str) -> Check:
    return soon(f"{machine} reaches {address}", lambda: stage.lab.find_endpoint(machine).reaches(address))


def _share(stage: Stage, fabric: Fabric, h1: Server) -> None:
    stage.scene("A container joins a subnet of the fabric")
    stage.plait("bgp", "add", *fabric.addresses, "--as", str(ASN), "--local-as", str(CLUSTER_ASN))
    stage.plait(*f"network create web --vni {VNI} --subnet 10.1.0.0/24 --subnet fd00:1::/64".split())
    stage.plait("network", "share", "web", "--target", f"*:{VNI}")
    stage.plait("router", "create", "edge", "--vni", str(ROUTER_VNI))
    h1.run("docker compose up -d web db")
    checks = [_reaches(stage, "near", address) for address in (WEB, "fd00:1::10")]
    stage.claims("a machine at the first leaf reaches it by IPv4 and IPv6", checks)


def _add_leaf(stage: Stage, fabric: Fabric) -> None:
    stage.scene("The fabric gets a second leaf, with its own AS and route targets")
    fabric.start_leaf(fabric.leaves[1])
    stage.claims(
        "its machine reaches the container, without a command on Plait", [_reaches(stage, "judge", WEB)]
    )
    stage.show(fabric.leaves[1].ask(f"show evpn arp-cache vni {VNI} ip {WEB}").splitlines()[:4])


def _route(stage: Stage, fabric: Fabric, h2: Server) -> None:
    stage.scene("A shared router becomes the anycast gateway on Plait's hosts")
    stage.plait(*f"router set edge --import-target *:{ROUTER_VNI} --export-target *:{ROUTER_VNI}".split())
    stage.plait("router", "interface", "add", "edge", "--network", "web")
    h2.run("docker compose up -d api")
    checks = [_reaches(stage, machine, address) for machine in ("judge", "office") for address in (WEB, API)]
    stage.claims("machines in two subnets reach containers in two networks", checks)
    stage.claim(
        "the fabric has no route of the third network",
        holds=DB not in fabric.spines[0].ask("show bgp l2vpn evpn"),
    )


def _replace(stage: Stage, h1: Server) -> None:
    stage.scene("A container is replaced, and gets a new MAC")
    h1.run("docker compose up -d --force-recreate web")
    mac, judge = (
        h1.engine.docker("exec", "shop-web-1", "cat", "/sys/class/net/eth0/address"),
        stage.lab.find_endpoint("judge"),
    )
    learned = soon(f"judge has {mac}", lambda: mac in judge.exec("ip", "neigh", "show", WEB))
    stage.claims("the machine learns it without asking", [learned, _reaches(stage, "judge", WEB)])
