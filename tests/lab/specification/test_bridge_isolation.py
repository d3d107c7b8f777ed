"""The clients that reach a container at its own address, and the source address of its packets."""

import socket
from contextlib import suppress
from functools import partial

from tests.lab.specification.connections import BRIDGE, Node, answered, connect, publishing, serving
from tests.lab.specification.rows import Row, scenario

from plait.lab.outside import FAR_V4
from plait.net.devices import namespaces

TRUSTED, MODE = f"{BRIDGE}trusted_host_interfaces", f"{BRIDGE}gateway_mode_ipv4"
WITHOUT_NAT = {f"{BRIDGE}enable_ip_masquerade": "false"}
REFUSED = "the option is refused"
PUBLISHED = publishing(("", 8080, 80))


def open_ports(client, address: str) -> list[int]:
    """Return which ports of a container answer: 80 is published, and 90 is not."""
    return [port for _, port in answered((client, address, 80), (client, address, 90))]


def is_refused(side, options: dict[str, str], *subnets: str, **fields) -> bool:
    """Create the network `odd`, and return whether that fails with the name of one of its options."""
    answer = side.call(
        "POST", "/networks/create", side.network_body("odd", *subnets, Options=options, **fields)
    )
    if any(f"option {name}" in answer.message for name in options):
        return True
    answer.ok()
    return False


def source_of_egress(node: Node, container) -> tuple[str, bool]:
    """Return the source of a datagram as the host's neighbour sees it, and whether the reply arrives."""
    datagrams = partial(socket.socket, type=socket.SOCK_DGRAM)
    with (
        namespaces.inside(node.neighbour, datagrams) as server,
        namespaces.inside(container.namespace, datagrams) as client,
    ):
        server.bind((container.side.lab.settings.underlay_address(0), 0))
        server.settimeout(10)
        client.settimeout(1)
        client.sendto(b"request", server.getsockname())
        _, source = server.recvfrom(10)
        server.sendto(b"reply", source)
        with suppress(TimeoutError):
            return source[0], client.recv(10) == b"reply"
        return source[0], False


ISOLATED = {
    "B211": Row(([], [80, 80])),
    "B213": Row(([], [])),
    "B214": Row([80, 90]),
    "B215": Row(True, since="26", plait=False),
    "B216": Row(True, since="26", plait=False),
    "B219": Row([], since="28"),
    "B248": Row(True),
}


def observe_isolation(side, node: Node):
    side.network("front", f"{node.prefix}.1.0/24")
    side.network("other", f"{node.prefix}.2.0/24")
    side.network("inner", f"{node.prefix}.3.0/24", Internal=True)
    web, vault = side.run("web", "front", **PUBLISHED), side.run("vault", "inner")
    strangers = [side.run(f"stranger-{host}", "other", host=host).namespace for host in (0, 1)]
    address, inner, gateway = web.address("front"), vault.address("inner"), f"{node.prefix}.3.1"
    with (
        node.routed(f"{node.prefix}.0.0/16"),
        serving(web.namespace, 80, 90),
        serving(vault.namespace, 80, 90),
        serving(node.namespace, 8090),
        serving(side.far, port := 8000 + side.is_plait),
    ):
        published = [connect(stranger, node.address, 8080).port for stranger in strangers]
        direct = answered(*((stranger, address, number) for stranger in strangers for number in (80, 90)))
        yield "B211", (direct, published)
        yield "B248", connect(web.namespace, FAR_V4, port).client == node.address
        yield "B214", [number for number in (80, 90) if connect(node.namespace, inner, number)]
        yield "B215", bool(answered((vault.namespace, gateway, 8090)))
        vault.exec("ip", "route", "replace", "default", "via", gateway).ok()
        yield "B216", bool(answered((vault.namespace, node.address, 8090)))
        outbound = answered((vault.namespace, FAR_V4, port), (vault.namespace, address, 80))
        inbound = answered((side.far, inner, 80), (web.namespace, inner, 80))
        yield "B213", (outbound, inbound)
        yield "B219", open_ports(node.neighbour, address)


@scenario(**ISOLATED)
def test_networks_are_isolated(side):
    yield from observe_isolation(side, Node(side))


@scenario(
    B220=Row(([80], False), since="28.2", plait=([], True)), B251=Row(True, since="28.2", plait=REFUSED)
)
def test_the_daemon_allows_direct_routing(side):
    node = Node(side)
    if side.docker >= (29,):  # Since then the rows of isolation hold without Docker's proxy, too.
        with node.dockerd_with("--userland-proxy=false"):
            for id, observed in observe_isolation(side, node):
                row = ISOLATED[id]
                assert observed == (row.plait if side.is_plait and row.is_difference else row.expected), id
    with node.dockerd_with("--allow-direct-routing"), node.routed(f"{node.prefix}.0.0/16"):
        web = side.run("web", side.network("front", f"{node.prefix}.1.0/24"), **PUBLISHED)
        with serving(web.namespace, 80, 90):
            assert connect(node.neighbour, node.address, 8080)
            reached = open_ports(node.neighbour, web.address("front"))
        yield "B220", (reached, side.reports("allow-direct-routing holds for bridges, but not for network"))
        if is_refused(side, WITHOUT_NAT, f"{node.prefix}.2.0/24"):
            yield "B251", REFUSED
        else:
            yield "B251", source_of_egress(node, side.run("client", "odd"))[1]


TRUSTED_PORTS = Row(([80], False), since="28.2", plait=([], True))


@scenario(B221=TRUSTED_PORTS, B222=TRUSTED_PORTS)
def test_a_network_trusts_interfaces_of_its_host(side):
    node = Node(side)
    with node.routed(f"{node.prefix}.0.0/16"):
        for number, (id, devices) in enumerate({"B221": node.device, "B222": f"eth7:{node.device}"}.items()):
            name = side.network(f"front-{number}", f"{node.prefix}.{number}.0/24", Options={TRUSTED: devices})
            web = side.run(f"web-{number}", name, **publishing(("", 8080 + number, 80)))
            with serving(web.namespace, 80, 90):
                assert connect(node.neighbour, node.address, 8080 + number)
                reached = open_ports(node.neighbour, web.address(name))
            yield id, (reached, side.reports(f"option {TRUSTED} of Docker network {name!r} has no effect"))


def refused(expected: object, since: str = "20.10") -> Row:
    return Row(expected, since=since, plait=REFUSED)


def with_options(options: dict[str, str], *, fields: dict[str, object] | None = None, **rows: Row):
    """Return the decorator of a scenario that gets a node, and a container in a network with `options`."""

    def decorate(observe):
        def unless_refused(side):
            node = Node(side)
            given = {name: value.format(node=node) for name, value in options.items()}
            with node.routed(f"{node.prefix}.0.0/16"), node.second_address():
                if is_refused(side, given, f"{node.prefix}.1.0/24", **fields or {}):
                    yield from ((id, REFUSED) for id in rows)
                    return
                web = side.run("web", "odd", **({} if fields else PUBLISHED))
                with serving(web.namespace, 80, 90):
                    yield from observe(side, node, web)

        return scenario(**rows)(unless_refused)

    return decorate


@with_options({f"{BRIDGE}enable_icc": "false"}, B212=refused(([], 80)))
def test_containers_are_kept_apart(side, node, web):
    peer = side.run("peer", "odd").namespace
    published = connect(peer, node.address, 8080).port
    yield "B212", (open_ports(peer, web.address("odd")), published)


@with_options({MODE: "isolated"}, fields={"Internal": True}, B217=refused([], "28"), B218=refused([], "28"))
def test_an_isolated_network_has_no_path_to_its_host(side, node, web):
    assert connect(side.run("peer", "odd").namespace, web.address("odd"), 80)
    assert f"{node.prefix}.1." not in node.run("ip", "address")
    yield "B217", open_ports(node.namespace, web.address("odd"))
    web.exec("ip", "route", "add", node.address, "dev", "eth0").ok()
    with serving(node.namespace, 8090):
        yield "B218", answered((web.namespace, node.address, 8090))


@with_options(WITHOUT_NAT, B249=refused(True), B250=refused(False, "28"))
def test_egress_keeps_its_address_without_masquerade(side, node, web):
    source, is_answered = source_of_egress(node, web)
    yield "B249", source == web.address("odd")
    yield "B250", is_answered


@with_options(WITHOUT_NAT | {TRUSTED: "{node.device}"}, B252=refused(True, "28.2"))
def test_replies_to_such_egress_pass_a_trusted_interface(side, node, web):
    yield "B252", source_of_egress(node, web)[1]


@with_options({"com.docker.network.host_ipv4": "{node.second}"}, B253=refused(True))
def test_egress_has_a_chosen_address_of_the_host(side, node, web):
    yield "B253", source_of_egress(node, web)[0] == node.second


@with_options({MODE: "routed"}, B259=refused(True, "27"), B260=refused([80], "28"), B261=refused([], "27"))
def test_a_routed_network_has_no_nat(side, node, web):
    yield "B259", source_of_egress(node, web)[0] == web.address("odd")
    yield "B260", open_ports(side.far, web.address("odd"))
    yield "B261", answered((side.far, node.address, 8080))


@with_options({MODE: "nat-unprotected"}, B262=refused([80, 90], "28"))
def test_an_unprotected_network_has_all_ports_open(side, node, web):
    yield "B262", open_ports(side.far, web.address("odd"))
