"""The demo's third act: egress, floating IPs, published ports, a load-balanced service and its DNS name."""

import json
import socket
from contextlib import ExitStack
from functools import partial

from plait.lab import outside
from plait.lab.answering import TCP_PORT, Answering, connect
from plait.lab.demo.demo_project import GATEWAYS, soon
from plait.lab.demo.demo_stage import Stage
from plait.lab.endpoint import Endpoint
from plait.lab.errors import CommandError
from plait.lab.host import PHYSICAL
from plait.lab.netns import inside

SERVICE = "shop"
ASKED = 16
"""Connections to a service of two backends: one in 32,768 runs sees only one of them."""


def play(stage: Stage, web: Endpoint, other: Endpoint, db: Endpoint) -> None:
    """All scenes; the endpoints are those of the second act."""
    if stage.lab.settings.provider:
        _lead_out_by_hosts(stage, web)
    else:
        _lead_out(stage, web, other)
    with ExitStack() as serving:
        for each in (web, other):
            serving.enter_context(Answering(each))
        _publish(stage)
        _serve(stage, db)


def _lead_out_by_hosts(stage: Stage, web: Endpoint) -> None:
    stage.scene("Egress: each host has one NIC and one address, which it uses for SNAT")
    stage.plait("router", "set-gateway", "edge", "host")
    _gets_out(stage, web)


def _gets_out(stage: Stage, web: Endpoint) -> None:
    reached = (
        (f"{web.name} reaches {address}", soon(partial(web.reaches, address)))
        for address in (outside.FAR_V4, outside.FAR_V6)
    )
    stage.claims(f"{web.name} reaches {outside.FAR_V4}, beyond the gateway outside; by IPv6, too", reached)


def _lead_out(stage: Stage, web: Endpoint, other: Endpoint) -> None:
    stage.scene("Egress: every host does SNAT for its own containers")
    subnets = ("--subnet", outside.SUBNET_V4, "--subnet", outside.SUBNET_V6)
    stage.prepare("network", "create", "internet", "--external", PHYSICAL, *subnets)
    stage.plait("router", "set-gateway", "edge", "internet", "--v6", "nat66")
    _gets_out(stage, web)
    address = stage.plait("floating", "create", "--network", "internet", "--port", other.name).strip()
    stage.claim(
        f"{other.name} is reached from outside at its floating IP {address}",
        holds=soon(lambda: stage.lab.outside.ping(address, count=1).lost == 0),
    )


def _publish(stage: Stage) -> None:
    stage.scene("A published port: the same at every host, wherever the container is")
    # web-1 has been in a security group since the second act, which denies all ingress.
    stage.prepare("rule", "add", "app", "--name", "http", "--protocol", "tcp", "--port", str(TCP_PORT))
    external = () if stage.lab.settings.provider else ("--network", "internet")
    stage.plait("publish", "web-1", f"8000:{TCP_PORT}/tcp", *external)
    stage.prepare("status", "--wait", "30")
    hosts = json.loads(stage.prepare("host", "list", "-o", "json"))
    addresses = {host["name"]: next((each for each in host["outside"] if "." in each), "") for host in hosts}
    answered = (
        (f"{address}, port 8000, of {host}", soon(partial(_answers_outside, stage, address)))
        for host, address in addresses.items()
    )
    stage.claims(f"a client outside reaches web-1 at port 8000 of {', '.join(addresses)}", answered)


def _serve(stage: Stage, db: Endpoint) -> None:
    stage.scene("A load-balanced service: one name and address; the client's host picks a backend")
    stage.plait("service", "create", SERVICE, "--network", "web", "--port", f"80:{TCP_PORT}/tcp")
    stage.plait("backend", "add", SERVICE, "web-1", "web-2")
    resolver = GATEWAYS["db"][0]
    is_found = soon(lambda: bool(_address_of(db, resolver)))
    address = _address_of(db, resolver)
    both = soon(lambda: set(_answers(db, address)) == {"web-1", "web-2"})
    stage.claims(
        f"db-1 finds '{SERVICE}' by its name, and both answer",
        [(f"the gateway {resolver} knows the name", is_found), (f"both answer at {address}", both)],
    )
    stage.plait("backend", "drain", SERVICE, "web-2")
    stage.claim(
        "web-2, which is drained, gets no new connections",
        holds=soon(lambda: set(_answers(db, address)) == {"web-1"}),
    )


def _answers_outside(stage: Stage, address: str) -> bool:
    try:
        with inside(
            stage.lab.namespace_of(outside.FAR)[0], lambda: socket.create_connection((address, 8000), 1)
        ) as asking:
            return asking.recv(64) == b"web-1\n"
    except OSError:
        return False


def _answers(client: Endpoint, address: str) -> list[str]:
    """Return the server of each connection; "" for one that failed."""
    answers = []
    for _ in range(ASKED):
        try:
            answers.append(connect(client, address, patience_s=1))
        except OSError:
            answers.append("")
    return answers


def _address_of(client: Endpoint, resolver: str) -> str:
    """Return the service's address from the resolver; "" while it has none."""
    try:
        return client.exec("dig", "+short", "+time=1", "+tries=1", f"@{resolver}", SERVICE).strip()
    except CommandError:
        return ""
