"""The labs of `bench/run instructions`. Each has two hosts with Docker, and only one lab runs at a time."""

import signal
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import NamedTuple

from tests.lab.load import scene

from frame import database
from frame.counting import FRAME, PORT, Route
from frame.pair import take_large_packets
from peers import plain_wireguard
from plait.intent import Intent
from plait.lab import netns
from plait.lab.engine import Engine, start_engines
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.swarm import Swarm, of_service
from plait.lab.waiting import wait_until
from plait.model.security.policy import Direction, Protocol
from swarm import OVERLAY, PLAIT, STACK, STACKS, scale

PEER, DEFAULT, FAST = "peer", "default", "on"
PUBLISHED, EGRESS, VISITOR = "published port", "egress", "visitor"
WITHIN, BETWEEN = "within a host", "encrypted between hosts"
TRACKED_WITHIN, TRACKED_BETWEEN = (f"{path} with a group and a service" for path in (WITHIN, BETWEEN))
PROJECT = PUBLISHED, EGRESS, WITHIN, BETWEEN, TRACKED_WITHIN, TRACKED_BETWEEN, VISITOR
SWARM, ENCRYPTED_SWARM = "swarm", "encrypted swarm"
APPLICATION_PORT = 8000
SITES = {"page.example.com": 80, "shop.example.com": APPLICATION_PORT}
_PUBLISH = [f"--publish={port}:{port}" for port in (PORT, APPLICATION_PORT)]

Wanted = Mapping[str, set[str]]
"""The paths to count, for each of `PEER`, `DEFAULT` and `FAST`."""


class Stage(NamedTuple):
    """A lab while it is set up for a contender, with the route of each path."""

    name: str
    contender: str
    lab: Lab
    routes: Mapping[str, Route]


class Container(NamedTuple):
    address: str
    namespace: str

    def to(self, server: "Container") -> Route:
        return Route(server.address, self.namespace, (server.namespace,))


def stages(wanted: Wanted) -> Iterator[Stage]:
    if contenders := [each for each in (DEFAULT, FAST) if wanted[each].intersection(PROJECT)]:
        yield from _project_on_plait(contenders)
    if wanted[PEER].intersection(PROJECT):
        yield from _project_on_bridges()
    # It is the last, because a swarm loads br_netfilter.
    if any(paths.difference(PROJECT) for paths in wanted.values()):
        yield from _swarm(wanted)


def _project_on_bridges() -> Iterator[Stage]:
    with _lab("bridges") as lab, ExitStack() as stack:
        for host in lab.hosts.values():
            host.switch.kill_vswitchd()
        first, second = start_engines(lab.hosts.values()).values()
        plain_wireguard.route_over_wireguard([first, second], stack)
        run = partial(_run, network=plain_wireguard.NETWORK)
        client, near = run(first, "client", "--publish=443:443"), run(first, "near", *_PUBLISH)
        routes = _serve_project(lab, client, near, run(second, "remote"))
        scene.serve_plain_proxy(
            lab, client.namespace, {site: f"{near.address}:{port}" for site, port in SITES.items()}
        )
        yield Stage(
            "project", PEER, lab, routes | {TRACKED_WITHIN: routes[WITHIN], TRACKED_BETWEEN: routes[BETWEEN]}
        )


def _project_on_plait(contenders: list[str]) -> Iterator[Stage]:
    async def create_group(intent: Intent) -> None:
        await intent.groups.create("app", isolated=True)
        await intent.rules.add("app", Direction.INGRESS, protocol=Protocol.TCP, ports=(PORT, PORT))

    with _lab("project") as lab:
        lab.enable_host_uplink()
        lab.frontend.run(create_group)
        _restart_agents(lab, "wireguard", contenders[0])
        first, second = start_engines(lab.hosts.values()).values()
        for engine in (first, second):
            engine.docker(
                "network", "create", "-dplait", "--ipam-driver=plait", "-oplait.network=shop", "shop"
            )
        run = partial(_run, network="shop")
        sites = "--label=plait.http=" + ",".join(f"{site}:{port}" for site, port in SITES.items())
        ends = run(first, "client"), run(first, "near", *_PUBLISH, sites), run(second, "remote")
        member = run(first, "member", "--label=plait.groups=app")
        backends = {
            path: (
                name,
                run(engine, name, "--label=plait.groups=app", f"--label=plait.service={name}:{PORT}"),
            )
            for path, engine, name in ((TRACKED_WITHIN, first, "cache"), (TRACKED_BETWEEN, second, "queue"))
        }
        routes = _serve_project(lab, *ends)
        scene.serve_proxy(lab, first.host)
        for path, (name, backend) in backends.items():
            address = lab.frontend.run(lambda intent, name=name: intent.services.get(name)).ips[0]
            routes[path] = Route(address, member.namespace, (backend.namespace,), may_be_cached=True)
        for contender in contenders:
            if contender != contenders[0]:
                _restart_agents(lab, "wireguard", contender)
            _wait_for_flows(lab)
            yield Stage("project", contender, lab, routes)


def _serve_project(lab: Lab, client: Container, near: Container, remote: Container) -> dict[str, Route]:
    """Start nginx and the application in `near`, and PostgreSQL in `remote`."""
    database.start(lab, remote.namespace)
    scene.serve_page(lab, near.namespace)
    application = sys.executable, "-IS", str(FRAME / "web_application.py"), str(APPLICATION_PORT)
    scene.serve(lab, near.namespace, APPLICATION_PORT, (*application, remote.address))
    outside = Container(FAR_V4, lab.provider.far)
    published = outside.to(near._replace(address=lab.host("h1").address))
    return {
        PUBLISHED: published,
        EGRESS: client.to(outside),
        WITHIN: client.to(near)._replace(may_be_cached=True),
        BETWEEN: client.to(remote)._replace(may_be_cached=True),
        VISITOR: published,
    }


def _swarm(wanted: Wanted) -> Iterator[Stage]:
    with _lab("swarm") as lab:
        _restart_agents(lab, "off", DEFAULT)
        swarm = Swarm(lab)
        swarm.form()
        swarm.prepare()
        # This bridge stands for a wire.
        netns.configure(lab.settings.fabric, {"bridge/bridge-nf-call-iptables": 0})
        theirs, ours = (_deploy(swarm, *STACKS[who]) for who in (OVERLAY, PLAIT))
        ours = ours._replace(may_be_cached=True)
        yield Stage(SWARM, PEER, lab, {SWARM: theirs})
        yield Stage(SWARM, DEFAULT, lab, {SWARM: ours})
        if SWARM in wanted[FAST]:
            _restart_agents(lab, "off", FAST)
            yield Stage(SWARM, FAST, lab, {SWARM: ours})
        if any(ENCRYPTED_SWARM in paths for paths in wanted.values()):
            _restart_agents(lab, "wireguard", DEFAULT)
            theirs = _deploy(swarm, "encrypted", "overlay", "default", options='encrypted: ""')
            assert "proto esp" in swarm.manager.host.run("ip", "xfrm", "state")
            yield Stage(ENCRYPTED_SWARM, PEER, lab, {ENCRYPTED_SWARM: theirs})
            yield Stage(ENCRYPTED_SWARM, DEFAULT, lab, {ENCRYPTED_SWARM: ours})


def _deploy(swarm: Swarm, stack: str, driver: str, ipam: str, *, options: str = "") -> Route:
    """Return the route from a new stack's client to its tasks, once each of these has answered."""
    swarm.deploy(stack, STACK.format(image=IMAGE, driver=driver, ipam=ipam, options=options))
    service, client = f"{stack}_web", of_service(swarm.tasks(), f"{stack}_client")[0].namespace
    (address,) = swarm.virtual_addresses(service).values()
    scale(swarm, service, client, address)
    return Route(address, client, tuple(task.namespace for task in of_service(swarm.tasks(), service)))


@contextmanager
def _lab(name: str) -> Iterator[Lab]:
    # With `encryption`, the address of a host is on its NIC, and not on a bridge.
    with Lab.up(name, hosts=2, provider=True, encryption=True) as lab:
        take_large_packets(lab)
        lab.provider.remove_filter()
        yield lab


def _restart_agents(lab: Lab, encryption: str, contender: str) -> None:
    for host in lab.hosts.values():
        if host.agent is not None:
            host.kill_agent(signal.SIGTERM)
    fast_path = "on" if contender == FAST else None
    lab.start_agents(
        docker=True, dns_upstreams=FAR_V4, encryption=encryption, fast_path=fast_path, timeout_s=300
    )


def _wait_for_flows(lab: Lab) -> None:
    hosts = lab.hosts.values()
    wait_until(
        lambda: not any(host.ask("status")["pending"] for host in hosts), "the switches have all flows"
    )


def _run(engine: Engine, name: str, *options: str, network: str) -> Container:
    engine.docker("run", "--detach", f"--name={name}", f"--network={network}", *options, IMAGE, "sleep", "1d")
    (end,) = engine.ask("GET", f"/containers/{name}/json")["NetworkSettings"]["Networks"].values()
    return Container(end["IPAddress"], str(engine.namespaces()[name]))
