"""The demo's third act: egress, floating IPs, published ports, a load-balanced service and its DNS name."""

import json
import socket
from contextlib import ExitStack
from functools import partial

from plait.lab import outside
from plait.lab.answering import TCP_PORT, Answering
from plait.lab.demo.cast import Cast, Container
from plait.lab.demo.demo_project import GATEWAYS
from plait.lab.demo.lab_cast import LabCast
from plait.lab.endpoint import Endpoint
from plait.lab.errors import CommandError
from plait.lab.host import PHYSICAL
from plait.lab.netns import inside

SERVICE = "shop"


def play(stage: Cast, web: Container, other: Container, db: Container) -> None:
    """All scenes; the containers are those of the second act."""
    # web-1 has been in a security group since the second act, which denies all ingress.
    stage.prepare("rule", "add", "app", "--name", "http", "--protocol", "tcp", "--port", str(TCP_PORT))
    if not isinstance(stage, LabCast):
        stage.leave_out("egress", "published ports", "DNS")
        _serve(stage, db)
        return
    if stage.lab.settings.provider:
        _lead_out_by_hosts(stage, stage.endpoint(web))
    else:
        _lead_out(stage, stage.endpoint(web), stage.endpoint(other))
    with ExitStack() as serving:
        for each in (web, other):
            serving.enter_context(Answering(stage.endpoint(each)))
        _publish(stage)
        _serve(stage, db)


def _lead_out_by_hosts(stage: LabCast, web: Endpoint) -> None:
    stage.scene("Egress: each host has one NIC and one address, which it uses for SNAT")
    stage.plait("router", "set-gateway", "edge", "host")
    _gets_out(stage, web)


def _gets_out(stage: LabCast, web: Endpoint) -> None:
    reached = (
        (f"{web.name} reaches {address}", stage.soon(partial(web.reaches, address)))
        for address in (outside.FAR_V4, outside.FAR_V6)
    )
    stage.claims(f"{web.name} reaches {outside.FAR_V4}, beyond the gateway outside; by IPv6, too", reached)


def _lead_out(stage: LabCast, web: Endpoint, other: Endpoint) -> None:
    stage.scene("Egress: every host does SNAT for its own containers")
    subnets = ("--subnet", outside.SUBNET_V4, "--subnet", outside.SUBNET_V6)
    stage.prepare("network", "create", "internet", "--external", PHYSICAL, *subnets)
    stage.plait("router", "set-gateway", "edge", "internet", "--v6", "nat66")
    _gets_out(stage, web)
    address = stage.plait("floating", "create", "--network", "internet", "--port", other.name).strip()
    stage.claim(
        f"{other.name} is reached from outside at its floating IP {address}",
        holds=stage.soon(lambda: stage.lab.outside.ping(address, count=1).lost == 0),
    )


def _publish(stage: LabCast) -> None:
    stage.scene("A published port: the same at every host, wherever the container is")
    external = () if stage.lab.settings.provider else ("--network", "internet")
    stage.plait("publish", "web-1", f"8000:{TCP_PORT}/tcp", *external)
    stage.prepare("status", "--wait", "30")
    hosts = json.loads(stage.prepare("host", "list", "-o", "json"))
    addresses = {host["name"]: next((each for each in host["outside"] if "." in each), "") for host in hosts}
    answered = (
        (f"{address}, port 8000, of {host}", stage.soon(partial(_answers_outside, stage, address)))
        for host, address in addresses.items()
    )
    stage.claims(f"a client outside reaches web-1 at port 8000 of {', '.join(addresses)}", answered)


def _serve(stage: Cast, db: Container) -> None:
    stage.scene("A load-balanced service: one name and address; the client's host picks a backend")
    stage.plait("service", "create", SERVICE, "--network", "web", "--port", f"80:{TCP_PORT}/tcp")
    stage.plait("backend", "add", SERVICE, "web-1", "web-2")
    if isinstance(stage, LabCast):
        resolver = GATEWAYS["db"][0]
        look_up = partial(_address_of, stage.endpoint(db), resolver)
        claim = f"db-1 finds '{SERVICE}' by its name, and both answer"
        checks = [(f"the gateway {resolver} knows the name", stage.soon(lambda: bool(look_up())))]
        address = look_up()
    else:
        address = json.loads(stage.prepare("service", "show", SERVICE, "-o", "json"))["addresses"][0]
        claim, checks = f"db-1 connects to '{SERVICE}' at {address}, and both answer", []
    both = stage.soon(lambda: stage.backends(db, address) == {"web-1", "web-2"})
    stage.claims(claim, [*checks, (f"both answer at {address}", both)])
    stage.plait("backend", "drain", SERVICE, "web-2")
    stage.claim(
        "web-2, which is drained, gets no new connections",
        holds=stage.soon(lambda: stage.backends(db, address) == {"web-1"}),
    )


def _answers_outside(stage: LabCast, address: str) -> bool:
    try:
        with inside(
            stage.lab.namespace_of(outside.FAR)[0], lambda: socket.create_connection((address, 8000), 1)
        ) as asking:
            return asking.recv(64) == b"web-1\n"
    except OSError:
        return False


def _address_of(client: Endpoint, resolver: str) -> str:
    """Return the service's address from the resolver; "" while it has none."""
    try:
        return client.exec("dig", "+short", "+time=1", "+tries=1", f"@{resolver}", SERVICE).strip()
    except CommandError:
        return ""
