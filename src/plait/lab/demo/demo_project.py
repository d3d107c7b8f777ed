"""The demo's second act: the inside of a project. Two networks, a router and security groups."""

from collections.abc import Iterator
from functools import partial

from plait.lab.demo.cast import Cast, Container
from plait.lab.demo.demo_stage import Check
from plait.lab.demo.lab_cast import LabCast
from plait.lab.streams import TcpStream

SUBNETS = {"web": ("10.1.0.0/24", "fd00:1::/64"), "db": ("10.2.0.0/24", "fd00:2::/64")}
GATEWAYS = {"web": ("10.1.0.1", "fd00:1::1"), "db": ("10.2.0.1", "fd00:2::1")}
PLACES = {"web-1": ("web", "h1"), "web-2": ("web", "h3"), "db-1": ("db", "h2")}
PORT = 5432


def play(stage: Cast) -> tuple[Container, Container, Container]:
    """All scenes; returns the containers, with which the third act goes on."""
    web, other, db = _route(stage)
    _filter(stage, web, other, db)
    if isinstance(stage, LabCast):
        _cut(stage, web, db)
    else:
        stage.leave_out("cutting an established connection")
    return web, other, db


def _route(stage: Cast) -> list[Container]:
    stage.scene("A router joins two networks: every host is the gateway of its own containers")
    for network, subnets in SUBNETS.items():
        stage.network(network, *subnets)
    stage.prepare("router", "create", "edge")
    stage.plait("router", "interface", "add", "edge", "--network", "web", "--network", "db")
    containers = [
        stage.container(name, network=network, host=host, gateways=GATEWAYS[network])
        for name, (network, host) in PLACES.items()
    ]
    web, _, db = containers
    reached = (
        (f"web-1 reaches {address}", stage.soon(partial(stage.reaches, web, address)))
        for address in (db.v4, db.v6, GATEWAYS["web"][0])
    )
    stage.claims("web-1 on h1 reaches db-1 on h2, by IPv4 and IPv6", reached)
    return containers


def _filter(stage: Cast, web: Container, other: Container, db: Container) -> None:
    stage.scene(f"Security groups: only 'app' may reach the database, and only its port {PORT}")
    for group, member in (("app", "web-1"), ("database", "db-1")):
        stage.prepare("group", "create", group)
        stage.prepare("group", "member", "add", group, member)
    sql = ("--name", "sql", "--protocol", "tcp", "--port", str(PORT), "--group", "app")
    stage.plait("rule", "add", "database", *sql)
    stage.claims("web-1 connects; web-2 does not, and pings are dropped", _admitted(stage, web, other, db))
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


def _admitted(stage: Cast, web: Container, other: Container, db: Container) -> Iterator[Check]:
    for address in (db.v4, db.v6):
        connects = partial(stage.connects, web, db, address, PORT)
        yield f"web-1 connects to port {PORT} of {address}", stage.soon(connects)
    yield "web-1 can't ping it any more", stage.soon(lambda: not stage.reaches(web, db.v4))
    yield "web-2, which is not in the group, can't connect", not stage.connects(other, db, db.v4, PORT)


def _cut(stage: LabCast, web: Container, db: Container) -> None:
    stream = TcpStream(stage.endpoint(web).namespace, stage.endpoint(db).namespace, db.v4, port=PORT).start()
    has_run = stream.wait_received(1)
    stage.plait("rule", "remove", "database", "sql")
    stopped = stage.soon(lambda: not stream.wait_received(1, timeout_s=1))
    stage.claims(
        "removing the rule also cuts an established connection",
        [("the stream runs before the removal", has_run), ("the stream has stopped afterwards", stopped)],
    )
    stream.stop(timeout_s=0.1)
