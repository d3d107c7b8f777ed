"""Requests that the daemon refuses before it calls a driver. They leave a container's networks working."""

from tests.lab.docker.containers import problems
from tests.lab.specification.connections import Node
from tests.lab.specification.rows import Row, scenario
from tests.lab.specification.sides import REFUSED, soon
from tests.lab.specification.test_common_api import listed, listed_by_command
from tests.lab.specification.test_common_hosts import GATEWAY

from plait.lab.image import IMAGE

PREDEFINED = ["bridge", "host", "none"]
FIXED = {"IPAMConfig": {"IPv4Address": "172.17.0.9"}}


def is_unharmed(container, peer) -> bool:
    """Return whether a container has only its first interface, is reached by its name, and is no problem."""
    side = container.side
    is_well = not side.is_plait or soon(lambda: problems(side.lab, container.engine.host.name) == "ok")
    return is_well and container.interfaces == ["eth0", "lo"] and peer.reaches(container.name)


def status_of(container) -> str:
    return container.inspect()["State"]["Status"]


@scenario(
    N50=Row(({403}, PREDEFINED), since="29.10"),
    N52=Row({REFUSED}),
    N53=Row(({403}, PREDEFINED)),
    N54=Row(({REFUSED}, PREDEFINED)),
    N64=Row((400, 404, 400, ["front"], True), since="28"),
    N83=Row(PREDEFINED),
)
def test_the_predefined_networks_stay_as_they_are(side):
    """Plait's networks may have these names, so only Docker's name is the reserved one."""
    if side.has("N50"):
        names = (*PREDEFINED, "default", "container", "container:web")
        bodies = (side.network_body("front") | {"Name": name} for name in names)
        yield "N50", ({side.call("POST", "/networks/create", body).status for body in bodies}, listed(side))
    flags = side.driver_flags("front")
    yield "N52", {side.cli("network", "create", *flags, name).outcome for name in PREDEFINED}
    yield "N53", ({side.call("DELETE", f"/networks/{name}").status for name in PREDEFINED}, listed(side))
    yield "N54", ({side.cli("network", "rm", name).outcome for name in PREDEFINED}, listed_by_command(side))
    side.network("front", "10.61.0.0/24")
    yield "N83", listed(side, "type", "builtin")
    if side.has("N64"):
        web, peer = side.run("web", "front"), side.run("peer", "front", host=1)
        created = side.call("POST", "/containers/create?name=stray", side.container_body({"bridge": FIXED}))
        statuses = created, side.call("GET", "/containers/stray/json"), web.connect("bridge", **FIXED)
        yield "N64", (*(answer.status for answer in statuses), list(web.networks), is_unharmed(web, peer))


def shared_prefix(side) -> str:
    """Create networks until two ids begin alike, which takes at most 17, and return that beginning."""
    digits = [network["Id"][0] for network in side.call("GET", "/networks").ok()]
    while len(set(digits)) == len(digits):
        body = side.network_body(f"net-{len(digits)}")
        digits.append(side.call("POST", "/networks/create", body).ok()["Id"][0])
    return max(digits, key=digits.count)


@scenario(
    N78=Row(404),
    N79=Row("refused"),
    N80=Row((400, True)),
    N81=Row(True),
    N84=Row([400, 400], since="29.10"),
    N85=Row([REFUSED] * 2),
    N86=Row([PREDEFINED, ["front"]]),
    N87=Row(True),
)
def test_a_network_is_found_only_by_a_clear_reference_or_filter(side):
    side.call("POST", "/networks/create", side.network_body("front")).ok()
    filters = ("colour", "red"), ("type", "odd")
    yield "N84", [side.call("GET", f'/networks?filters={{"{k}":["{v}"]}}').status for k, v in filters]
    yield "N85", [side.cli("network", "ls", f"--filter={key}={value}").outcome for key, value in filters]
    yield "N86", [listed(side, "type", kind) for kind in ("builtin", "custom")]
    both = side.call("GET", '/networks?filters={"type":["builtin","custom"]}').ok()
    yield "N87", {network["Name"] for network in both} <= set(listed(side))

    yield "N78", side.call("GET", "/networks/nowhere").status
    name = side.call("GET", "/networks/front").ok()["Id"][:8]
    side.call("POST", "/networks/create", side.network_body("namesake") | {"Name": name}).ok()
    yield "N81", side.call("GET", f"/networks/{name}").ok()["Name"] == name
    ambiguous = side.call("GET", f"/networks/{shared_prefix(side)}")
    yield "N79", ambiguous.outcome
    yield "N80", (ambiguous.status, "is ambiguous" in ambiguous.message)


@scenario(
    N61=Row((200, 404)),
    N97=Row(("refused", False)),
    N98=Row((404, True)),
    N99=Row(REFUSED),
    N102=Row(201),
    N103=Row(200),
    N104=Row(("refused", "created")),
    N105=Row(403, since="28"),
    N106=Row(REFUSED),
    N107=Row(("refused", {}, True)),
    N108=Row((403, True), since="28"),
    N110=Row(REFUSED),
)
def test_a_missing_or_config_only_network_takes_no_container(side):
    """The containers have an ordinary network, too, whose driver has to undo a start."""
    orphan = {"Name": "orphan", "ConfigFrom": {"Network": "template"}}
    driver = side.network_body("orphan").get("Driver", "bridge")
    answer = side.call("POST", "/networks/create", orphan | {"Driver": driver})
    yield "N97", (answer.outcome, "orphan" in listed(side))
    yield "N98", (answer.status, '"template" does not exist' in answer.message)
    yield "N99", side.cli("network", "create", "-d", driver, "--config-from=template", "orphan").outcome

    side.network("front", "10.61.0.0/24")
    template = side.network_body("template", "10.63.0.0/24") | {"Driver": "", "ConfigOnly": True}
    side.call("POST", "/networks/create", template).ok()
    lost, late = side.create("lost", "front"), side.create("late", "front")
    yield "N61", (lost.connect("nowhere").status, lost.start().status)
    yield "N102", side.call("POST", "/containers/create", side.container_body("template")).status
    yield "N103", late.connect("template").status
    answer = late.start()
    yield "N104", (answer.outcome, status_of(late))
    yield "N105", answer.status
    yield "N106", side.cli("run", "--detach", "--network=template", IMAGE).outcome

    web, peer = side.run("web", "front"), side.run("peer", "front", host=1)
    answer = web.connect("template")
    members = side.call("GET", "/networks/template").ok()["Containers"]
    yield "N107", (answer.outcome, members, is_unharmed(web, peer))
    yield "N108", (answer.status, "configuration-only" in answer.message)
    yield "N110", side.cli("network", "connect", "template", "web").outcome


@scenario(N168=Row((500, True, "created"), since="28"), N169=Row(REFUSED, since="28"))
def test_the_host_has_no_address_without_the_default_bridge(side):
    with Node(side).dockerd_with("--bridge=none"):
        web = side.create("web", side.network("front"), HostConfig=GATEWAY)
        answer = web.start()
        yield "N168", (answer.status, "host-gateway" in answer.message, status_of(web))
        flags = "--detach", "--network=front", "--add-host=outside:host-gateway"
        yield "N169", side.cli("run", *flags, IMAGE).outcome
