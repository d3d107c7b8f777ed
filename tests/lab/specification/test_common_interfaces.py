"""A container's interfaces: their names and addresses."""

from tests.lab.docker.containers import page, problems
from tests.lab.specification.rows import Row, scenario
from tests.lab.specification.sides import REFUSED, WAIT, soon

from plait.lab.image import IMAGE
from plait.model.engines.docker import INTERFACE_NAME

CHOSEN = {"IPv4Address": "10.61.0.9", "IPv6Address": "fd00:61::9"}
FIRST_MAC, LATER_MAC = "02:61:00:00:00:01", "02:62:00:00:00:01"
TOO_LONG = "longer-than-linux-allows"
REPORTED = "accepted, and reported by plait status"


@scenario(
    N121=Row(["eth0", "lo"]),
    N136=Row(dict.fromkeys(CHOSEN.values(), True)),
    N137=Row(tuple(CHOSEN.values())),
    N138=Row(FIRST_MAC, since="25"),
    N139=Row(LATER_MAC, since="29.3"),
)
def test_an_interface_has_the_chosen_addresses(side):
    side.network("front", "10.61.0.0/24", "fd00:61::/64")
    web = side.run("web", {"front": {"IPAMConfig": CHOSEN, "MacAddress": FIRST_MAC}}, host=1)
    peer = side.run("peer", "front")
    yield "N121", web.interfaces
    (link,) = web.ip("address", "show", "eth0")
    addresses = [address["local"] for address in link["addr_info"] if address["scope"] == "global"]
    yield "N136", {address: peer.reaches(address) for address in addresses}
    yield "N137", (web.address("front"), web.address("front", "GlobalIPv6Address"))
    yield "N138", link["address"]
    if side.has("N139"):
        web.connect(side.network("back", "10.62.0.0/24"), MacAddress=LATER_MAC).ok()
        yield "N139", web.ip("link", "show", "eth1")[0]["address"]


def named(interface: str) -> dict[str, object]:
    return {"DriverOpts": {INTERFACE_NAME: interface}}


def of_names(expected: object, *, times: int = 1) -> Row:
    """Return a row with `times` attempts, each of which a Docker before 29.8 accepts from a plugin."""
    return Row([expected] * times, since="28", plait=[REPORTED] * times, fixed_in="29.8")


def judged(side, attempts, shown) -> list[object]:
    """Return what `shown` makes of each refusal. An attempt is a container, an interface and an answer."""
    return [
        shown(answer, interface) if answer.outcome != "accepted" else reported(side, container, interface)
        for container, interface, answer in attempts
    ]


def reported(side, container: str, interface: str) -> str:
    pattern = rf"'{container}' has the interface name '\w+' in place of '{interface}'"
    return REPORTED if side.reports_match(pattern) else "accepted"


def outcome(answer, interface):
    return answer.outcome


def renaming_error(answer, interface):
    return answer.status, "error renaming interface" in answer.message and interface in answer.message


def naming_error(answer, interface):
    return answer.status, f'"{interface}"' in answer.message


@scenario(
    N122=of_names("refused"),
    N124=of_names((500, True)),
    N126=of_names(REFUSED),
    N128=Row([201, 201], since="28"),
    N129=of_names("refused"),
    N130=of_names("refused"),
    N132=of_names((500, True), times=2),
    N134=of_names(REFUSED, times=2),
)
def test_a_container_with_an_impossible_interface_name_does_not_start(side):
    side.network("front", "10.61.0.0/24")
    side.network("back", "10.62.0.0/24")
    cases = {"long": (TOO_LONG, ["front"]), "twice": ("lan", ["front", "back"]), "loop": ("lo", ["front"])}
    created, starts, runs = [], [], []
    for name, (interface, networks) in cases.items():
        body = side.container_body(dict.fromkeys(networks, named(interface)))
        created.append(side.call("POST", f"/containers/create?name={name}", body).status)
        starts.append((name, interface, side.call("POST", f"/containers/{name}/start")))
        flags = (f"--network=name={network},driver-opt={INTERFACE_NAME}={interface}" for network in networks)
        run = side.cli("run", "--detach", "--stop-signal=KILL", f"--name=run-{name}", *flags, IMAGE, *WAIT)
        runs.append((f"run-{name}", interface, run))
    yield "N128", created[1:]
    yield "N122", judged(side, starts[:1], outcome)
    yield "N124", judged(side, starts[:1], renaming_error)
    yield "N126", judged(side, runs[:1], outcome)
    yield "N129", judged(side, starts[1:2], outcome)
    yield "N130", judged(side, starts[2:], outcome)
    yield "N132", judged(side, starts[1:], naming_error)
    yield "N134", judged(side, runs[1:], outcome)


@scenario(
    N120=of_names("eth7"),
    N123=of_names(("refused", True)),
    N125=of_names((500, True)),
    N127=of_names(REFUSED),
    N131=of_names(("refused", True), times=2),
    N133=of_names((500, True), times=2),
    N135=of_names(REFUSED, times=2),
)
def test_an_interface_has_its_name_and_an_impossible_one_is_not_connected(side):
    """Network "back" would become the default route, and take the published port with it."""
    side.network("front", "10.61.0.0/24")
    side.network("back", "10.62.0.0/24")
    published = {"PortBindings": {"80/tcp": [{"HostPort": "8080"}]}}
    web = side.run("web", {"front": named("eth7")}, Cmd=("httpd", "-f", "-h", "/"), HostConfig=published)
    taken = web.interfaces[0]
    yield "N120", [taken if taken == "eth7" else reported(side, "web", "eth7")]

    def unchanged(answer, interface):
        is_served = soon(lambda: page(side.far, f"{web.engine.host.address}:8080"))
        has_route = web.ip("route", "show", "default")[0]["dev"] == taken
        return answer.outcome, is_served and has_route and (not side.is_plait or soon(is_well_with_one_port))

    def is_well_with_one_port() -> bool:
        ports = side.lab.frontend.run(lambda intent: intent.ports.list())
        return [port.name for port in ports] == ["web"] and problems(side.lab, web.engine.host.name) == "ok"

    results = {unchanged: [], renaming_error: [], naming_error: [], outcome: []}
    for interface in (TOO_LONG, "lo", taken):
        attempt = [("web", interface, web.connect("back", **named(interface)))]
        for shown in (unchanged, renaming_error, naming_error):
            results[shown] += judged(side, attempt, shown)
        web.disconnect("back")
        answer = side.cli("network", "connect", f"--driver-opt={INTERFACE_NAME}={interface}", "back", "web")
        results[outcome] += judged(side, [("web", interface, answer)], outcome)
        web.disconnect("back")
    yield "N123", results[unchanged][:1]
    yield "N125", results[renaming_error][:1]
    yield "N127", results[outcome][:1]
    yield "N131", results[unchanged][1:]
    yield "N133", results[naming_error][1:]
    yield "N135", results[outcome][1:]
