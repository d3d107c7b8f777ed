"""The demo's second act: the inside of a project. Two networks, a router and security groups."""

from collections.abc import Callable, Iterator
from functools import partial

from plait.lab.demo.demo_stage import Check, Stage
from plait.lab.endpoint import Endpoint
from plait.lab.errors import LabError
from plait.lab.streams import TcpStream
from plait.lab.waiting import WaitedInVain, wait_until

SUBNETS = {"web": ("10.1.0.0/24", "fd00:1::/64"), "db": ("10.2.0.0/24", "fd00:2::/64")}
GATEWAYS = {"web": ("10.1.0.1", "fd00:1::1"), "db": ("10.2.0.1", "fd00:2::1")}
PLACES = {"web-1": ("web", "h1"), "web-2": ("web", "h3"), "db-1": ("db", "h2")}
PORT = 5432


def play(stage: Stage) -> tuple[Endpoint, Endpoint, Endpoint]:
    """All scenes; returns the endpoints, with which the third act goes on."""
    web, other, db = _route(stage)
    _filter(stage, web, other, db)
    _cut(stage, web, db)
    return web, other, db


def _route(stage: Stage) -> list[Endpoint]:
    stage.scene("A router joins two networks: every host is the gateway of its own containers")
    for network, subnets in SUBNETS.items():
        stage.lab.network(network, *subnets)
    stage.prepare("router", "create", "edge")
    stage.plait("router", "interface", "add", "edge", "--network", "web", "--network", "db")
    endpoints = []
    for name, (network, host) in PLACES.items():
        endpoint = stage.lab.endpoint(name, network=network, host=host)
        for gateway in GATEWAYS[network]:
            endpoint.exec("ip", "route", "replace", "default", "via", gateway)
        endpoints.append(endpoint)
    web, _, db = endpoints
    reached = (
        (f"web-1 reaches {address}", soon(partial(web.reaches, address)))
        for address in (db.v4, db.v6, GATEWAYS["web"][0])
    )
    stage.claims("web-1 on h1 reaches db-1 on h2, by IPv4 and IPv6", reached)
    return endpoints


def _filter(stage: Stage, web: Endpoint, other: Endpoint, db: Endpoint) -> None:
    stage.scene(f"Security groups: only 'app' may reach the database, and only its port {PORT}")
    for group, member in (("app", "web-1"), ("database", "db-1")):
        stage.prepare("group", "create", group)
        stage.prepare("group", "member", "add", group, member)
    sql = ("--name", "sql", "--protocol", "tcp", "--port", str(PORT), "--group", "app")
    stage.plait("rule", "add", "database", *sql)
    stage.claims("web-1 connects; web-2 does not, and pings are dropped", _admitted(web, other, db))
    port = ("--port", str(PORT))
    allowed = "allowed by rule 'sql'" in stage.prepare("why", "web-1", "db-1", *port)
    answer = stage.plait("why", "web-2", "db-1", *port, status=1)
    stage.show(answer.splitlines()[:2])
    denied = "denied by default of group 'database'" in answer
    stage.claims(
        "`why` names the deciding rule for both, without sending a packet",
        [
            ("web-1 is allowed by rule 'sql'", allowed),
            ("web-2 is denied by default of group 'database'", denied),
        ],
    )


def _admitted(web: Endpoint, other: Endpoint, db: Endpoint) -> Iterator[Check]:
    for address in (db.v4, db.v6):
        yield f"web-1 connects to port {PORT} of {address}", soon(partial(_connects, web, db, address))
    yield "web-1 can't ping it any more", soon(lambda: not web.reaches(db.v4))
    yield "web-2, which is not in the group, can't connect", not _connects(other, db, db.v4)


def _cut(stage: Stage, web: Endpoint, db: Endpoint) -> None:
    stream = TcpStream(web.namespace, db.namespace, db.v4, port=PORT).start()
    has_run = stream.wait_received(1)
    stage.plait("rule", "remove", "database", "sql")
    stopped = soon(lambda: not stream.wait_received(1, timeout_s=1))
    stage.claims(
        "removing the rule also cuts an established connection",
        [("the stream runs before the removal", has_run), ("the stream has stopped afterwards", stopped)],
    )
    stream.stop(timeout_s=0.1)


def _connects(source: Endpoint, target: Endpoint, address: str) -> bool:
    try:
        stream = TcpStream(
            source.namespace, target.namespace, address, port=PORT, connect_timeout_s=1
        ).start()
    except LabError:
        return False
    stream.wait_received(1)
    return stream.stop().whole


def soon(condition: Callable[[], bool]) -> bool:
    """Wait for a condition: the effect of a command follows its answer by a few milliseconds."""
    try:
        return wait_until(condition, "the claim", timeout_s=5)
    except WaitedInVain:
        return False
