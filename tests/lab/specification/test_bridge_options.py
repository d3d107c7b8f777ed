"""The options of a network: its MTU, and the bridge's options that Plait refuses."""

from tests.lab.specification.connections import BRIDGE
from tests.lab.specification.rows import Row, scenario

MTU, MODE_V4, MODE_V6 = (
    "com.docker.network.driver.mtu",
    f"{BRIDGE}gateway_mode_ipv4",
    f"{BRIDGE}gateway_mode_ipv6",
)
NO_MTUS = ("large", "-1", "1400.0", str(2**63))


def is_listed(side) -> bool:
    return any(network["Name"] == "odd" for network in side.call("GET", "/networks").ok())


def by_api(side, option: str, value: str):
    answer = side.call("POST", "/networks/create", side.network_body("odd", Options={option: value}))
    assert not is_listed(side)
    return answer


def fails_by_command(side, option: str, value: str, *, says: str = "Error response from daemon") -> bool:
    answer = side.cli("network", "create", *side.driver_flags("odd"), "--opt", f"{option}={value}", "odd")
    return answer.status != 0 and says in answer.message and not is_listed(side)


@scenario(
    B187=Row({(400, True)}, since="29", plait={(500, True)}),
    B188=Row(True),
    B189=Row(True, since="29"),
    B190=Row(500, since="29"),
    B191=Row(True, since="29"),
)
def test_an_impossible_mtu_is_refused(side):
    if side.has("B187"):
        answers = {value: by_api(side, MTU, value) for value in NO_MTUS}
        yield "B187", {(answer.status, value in answer.message) for value, answer in answers.items()}
    yield "B188", fails_by_command(side, MTU, "large", says="large")
    if side.has("B189"):
        statuses = {by_api(side, MTU, value).status for value in ("67", "65536")}
        yield "B189", min(statuses) >= 400
        yield "B190", max(statuses)
        yield "B191", fails_by_command(side, MTU, "67")


@scenario(
    B192=Row(({1300}, {1450}, False), plait=({1300}, {1370}, True)),
    B193=Row({1500}, plait={1370}),
)
def test_containers_get_the_mtu_of_their_network(side):
    networks = [side.network(f"mtu-{size}", Options={MTU: str(size)}) for size in (1300, 1450, 0)]
    containers = [side.run(f"web-{host}", networks, host=host) for host in (0, 1)]

    def sizes(network: str) -> set[int]:
        ends = ((container.address(network, "MacAddress"), container.ip("link")) for container in containers)
        return {link["mtu"] for mac, links in ends for link in links if link.get("address") == mac}

    yield "B192", (sizes("mtu-1300"), sizes("mtu-1450"), side.reports("an MTU of 1370 instead of 1450"))
    yield "B193", sizes("mtu-0")


@scenario(
    B263=Row(True, since="28"),
    B264=Row({(500, True)}, since="28"),
    B265=Row(True, since="28"),
    B266=Row(True, since="27"),
    B267=Row({(400, True)}, since="29", plait={(500, True)}),
    B268=Row(True, since="27"),
)
def test_an_impossible_gateway_mode_is_refused(side):
    """The daemon's words are the bridge driver's, so a message only has to name the mode."""
    for mode, (refused, status, command) in (
        ("isolated", ("B263", "B264", "B265")),
        ("sideways", ("B266", "B267", "B268")),
    ):
        if not side.has(refused):
            continue
        answers = [by_api(side, option, mode) for option in (MODE_V4, MODE_V6)]
        yield refused, all(answer.status >= 400 for answer in answers)
        yield status, {(answer.status, mode in answer.message) for answer in answers}
        yield command, fails_by_command(side, MODE_V4, mode)
