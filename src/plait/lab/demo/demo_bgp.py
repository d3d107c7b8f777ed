"""`plait lab demo bgp`: three Docker hosts share no store, and are joined by BGP alone."""

from functools import partial
from time import monotonic

from msgspec.structs import replace

from plait.lab.demo.demo_compose import Server, compose_to_plug_in
from plait.lab.demo.demo_stage import Check, Stage, soon
from plait.lab.demo.progress import showing_progress
from plait.lab.engine import require_docker, start_engines
from plait.lab.errors import require
from plait.lab.host import UNDERLAY_LINK, LabHost, plait_command
from plait.lab.lab import Lab
from plait.net.processes import programs

API, NOBODY = "10.1.0.10", "10.1.2.99"
PROJECT = f"""\
x-service: &service {{image: lab, command: httpd -f, stop_signal: SIGKILL}}
services:
  client: *service
  api: {{<<: *service, profiles: [api], networks: {{default: {{ipv4_address: {API}}}}}}}
networks:
  default:
    driver: plait
    driver_opts: {{plait.network: web}}
    ipam: {{driver: plait, config: [{{subnet: 10.1.0.0/16}}]}}
"""


@showing_progress()
def main(name: str | None = None) -> int:
    """Play the demo in a temporary lab, and return the exit code. Raises LabError."""
    require_docker()
    require("tcpdump")
    compose, began = compose_to_plug_in(), monotonic()
    print("Three hosts with Docker, each with its own store: ", end="", flush=True)
    # The rack stays idle. With it, the hosts get the bridge that the userspace datapath needs for VXLAN.
    with Lab.up(name, hosts=4, provider=True, cluster=True, store="sqlite", rack=1) as lab:
        engines = start_engines(_clusters_of_one(lab)).values()
        h1, h2, h3 = servers = [Server(engine, compose, PROJECT) for engine in engines]
        print(f"up after {monotonic() - began:.0f} s", flush=True)
        stage = Stage(lab)
        _join(stage, servers)
        _capture(stage, h2, _client_address(h3))
        _move(stage, h1, h2, servers)
        _duplicate(stage, h2, h3)
        _fail(stage, h2, h1, h3)
    return stage.summary(began, "docs/how-to/bgp-hosts.md")


def _clusters_of_one(lab: Lab) -> list[LabHost]:
    """Start each host's agent with a store of its own."""
    clusters = {}
    for name in lab.members:
        url = f"sqlite://{lab.directory}/{name}.db"
        clusters[name] = Lab(replace(lab.settings, store_url=url, agents_store_url=url), lab.directory)
        clusters[name].host(name).start_agent(docker=True)
    for name, cluster in clusters.items():
        cluster.wait_ready(name)
        cluster.close()
    return [cluster.host(name) for name, cluster in clusters.items()]


def _client_address(server: Server) -> str:
    """Return the first address of a host's pool."""
    return f"10.1.{server.host.index}.1"


def _reaches(server: Server, address: str) -> Check:
    fact = f"the client on {server.host.name} reaches {address}"
    return soon(fact, lambda: server.fetches("client", address))


def _has_duplicate(server: Server) -> bool:
    command = "ip", "netns", "exec", server.host.namespace, plait_command(), "status", "-o", "json"
    return "border-duplicate" in programs.run(*command, env=server.host.env, timeout_s=600).stdout


def _join(stage: Stage, servers: list[Server]) -> None:
    stage.scene("Each host names the others, and shares a network with its own pool")
    for server in servers:
        others, n = (other.host.address for other in servers if other is not server), server.host.index
        server.run(f"plait bgp add {' '.join(others)} --as 65000")
        server.run("plait network create web --vni 100")
        server.run(f"plait subnet create 10.1.0.0/16 --network web --pool 10.1.{n}.1-10.1.{n}.254")
        server.run("plait network share web --target 65000:100")
        server.run("docker compose up -d")
    servers[0].run("docker compose up -d api")
    stage.claims("the clients of all hosts reach api", [_reaches(server, API) for server in servers])
    stage.show(servers[1].run("plait network foreign web"))


def _capture(stage: Stage, server: Server, neighbour: str) -> None:
    stage.scene(f"A client looks for {NOBODY}, which nobody has, and then pings another host's client")
    with stage.capturing(server.host, "-lnt", f"udp port 4789 and src {server.host.address}") as log:
        server.run(f"docker exec shop-client-1 ping -c 1 -W 2 {NOBODY}", status=1)
        server.run(f"docker exec shop-client-1 ping -c 1 -W 20 {neighbour}")
        checks = [soon("the ping is on the wire", lambda: "echo request" in log.read_text())]
    checks += [
        (f"no request for {ip}", f"who-has {ip} " not in log.read_text()) for ip in (NOBODY, neighbour)
    ]
    stage.claims("the wire carries the ping, and no ARP request", checks)


def _move(stage: Stage, old: Server, new: Server, servers: list[Server]) -> None:
    stage.scene(f"api moves to {new.host.name} with its address")
    old.run("docker compose rm --stop --force api")
    new.run("docker compose up -d api")
    checks = [_reaches(server, API) for server in servers]
    checks += [(f"{server.host.name} reports no duplicate", not _has_duplicate(server)) for server in servers]
    stage.claims("all clients reach it there, and no host raises an alarm", checks)


def _duplicate(stage: Stage, owner: Server, other: Server) -> None:
    stage.scene(f"{other.host.name} gives out the same address by mistake")
    other.run("docker compose up -d api")
    checks = [soon(f"{at.host.name} reports it", partial(_has_duplicate, at)) for at in (owner, other)]
    stage.claims("both hosts report it, once it has outlasted any move", checks)
    stage.show(line for line in other.run("plait status", status=3) if API in line)
    other.run("docker compose rm --stop --force api")
    checks = [soon(f"{owner.host.name} reports it no more", lambda: not _has_duplicate(owner))]
    stage.claims("the report ends with the second container", [*checks, _reaches(other, API)])


def _fail(stage: Stage, failed: Server, first: Server, second: Server) -> None:
    stage.scene(f"{failed.host.name} fails, and {second.host.name} takes api over")
    failed.run(f"ip link set {UNDERLAY_LINK} down")
    checks = [_reaches(first, _client_address(second))]
    stage.claims("the other hosts' containers still reach each other", checks)
    second.run("docker compose up -d api")
    checks = [_reaches(server, API) for server in (first, second)]
    checks.append((f"{second.host.name} reports no duplicate", not _has_duplicate(second)))
    stage.claims("they reach api again, without a quorum and without an alarm", checks)
