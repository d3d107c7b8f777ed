"""The requests and commands that create, find, connect and remove networks."""

from urllib.parse import quote

from tests.lab.specification.rows import Row, scenario
from tests.lab.specification.sides import REFUSED

from plait.lab.image import IMAGE

OUTSIDE = {"IPAMConfig": {"IPv4Address": "10.99.0.9"}}


def listed(side, filter: str = "", value: str = "") -> list[str]:
    query = "?filters=" + quote(f'{{"{filter}":["{value}"]}}') if filter else ""
    return sorted(network["Name"] for network in side.call("GET", f"/networks{query}").ok())


def listed_by_command(side) -> list[str]:
    return side.cli("network", "ls", "--format={{.Name}}").ok().split()


def networks_by_command(container) -> list[str]:
    template = "{{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}"
    return container.side.cli("inspect", "--format", template, container.name).ok().split()


@scenario(
    N48=Row((409, 1)),
    N49=Row((REFUSED, 1)),
    N55=Row((403, True)),
    N56=Row((REFUSED, True)),
    N76=Row(["front"] * 3),
    N77=Row(["front"] * 3),
    N82=Row(["front", "idle"]),
    N88=Row(["idle"], since="29"),
    N89=Row(["bridge", "front", "host", "none"], since="29"),
    N90=Row((["idle"], ["front", "template"])),
    N91=Row((True, False)),
)
def test_a_network_is_unique_and_lasts_while_it_is_in_use(side):
    side.network("front", "10.61.0.0/24")
    side.network("idle", "10.62.0.0/24")
    side.run("web", "front")
    side.create("later", "idle")
    again = side.call("POST", "/networks/create", side.network_body("front"))
    yield "N48", (again.status, listed(side).count("front"))
    again = side.cli("network", "create", *side.driver_flags("front"), "front")
    yield "N49", (again.outcome, listed_by_command(side).count("front"))
    yield "N55", (side.call("DELETE", "/networks/front").status, "front" in listed(side))
    yield "N56", (side.cli("network", "rm", "front").outcome, "front" in listed_by_command(side))

    id = side.call("GET", "/networks/front").ok()["Id"]
    references = (id, id[:10], "front")
    yield "N76", [side.call("GET", f"/networks/{reference}").ok()["Name"] for reference in references]
    yield "N77", side.cli("network", "inspect", "--format={{.Name}}", *references).ok().split()
    yield "N82", listed(side, "type", "custom")
    yield "N88", listed(side, "dangling", "true")
    yield "N89", listed(side, "dangling", "false")

    side.call("POST", "/networks/create", {"Name": "template", "ConfigOnly": True}).ok()
    yield (
        "N90",
        (side.call("POST", "/networks/prune").ok()["NetworksDeleted"], listed(side, "type", "custom")),
    )
    side.call("POST", "/networks/create", side.network_body("idle", "10.62.0.0/24")).ok()
    pruned = side.cli("network", "prune", "--force").ok().split()
    yield "N91", ("idle" in pruned, "idle" in listed_by_command(side))


@scenario(
    N57=Row(("refused", "10.61.0.9", True)),
    N58=Row(403),
    N59=Row(REFUSED),
    N63=Row((400, 404, 400, ["front"]), since="25"),
    N65=Row((REFUSED, REFUSED)),
    N66=Row((400, 404)),
    N67=Row("refused"),
    N68=Row((500, True)),
    N69=Row(REFUSED),
    N70=Row([(200, ["front"], True), (200, [], True)]),
    N71=Row([["eth0", "lo"], ["lo"]]),
    N72=Row((0, [])),
)
def test_a_running_container_is_connected_and_disconnected(side):
    side.network("front", "10.61.0.0/24")
    side.network("back", "10.62.0.0/24")
    web = side.run("web", {"front": {"IPAMConfig": {"IPv4Address": "10.61.0.9"}}})
    peer = side.run("peer", "front", host=1)
    again = web.connect("front")
    yield "N57", (again.outcome, web.address("front"), peer.reaches("10.61.0.9"))
    yield "N58", again.status
    yield "N59", side.cli("network", "connect", "front", "web").outcome

    absent = web.disconnect("back")
    yield "N67", absent.outcome
    yield "N68", (absent.status, "is not connected to" in absent.message)
    yield "N69", side.cli("network", "disconnect", "back", "web").outcome
    both = side.call("POST", "/v1.41/containers/create?name=both", side.container_body(["front", "back"]))
    yield "N66", (both.status, side.call("GET", "/containers/both/json").status)
    if side.has("N63"):
        stray = side.call("POST", "/containers/create?name=stray", side.container_body({"back": OUTSIDE}))
        shown = side.call("GET", "/containers/stray/json")
        yield "N63", (stray.status, shown.status, web.connect("back", **OUTSIDE).status, list(web.networks))
    run = side.cli("run", "--detach", "--network=back", "--ip=10.99.0.9", IMAGE)
    connect = side.cli("network", "connect", "--ip=10.99.0.9", "back", "peer", host=1)
    yield "N65", (run.outcome, connect.outcome)

    web.connect("back").ok()
    records, interfaces = [], []
    for network in ("back", "front"):
        records.append(
            (web.disconnect(network).status, list(web.networks), web.inspect()["State"]["Running"])
        )
        interfaces.append(web.interfaces)
    yield "N70", records
    yield "N71", interfaces
    web.connect("front").ok()
    yield "N72", (side.cli("network", "disconnect", "front", "web").status, networks_by_command(web))


@scenario(
    N60=Row((200, "10.61.0.9"), since="25"),
    N62=Row((200, 204, "10.62.0.")),
    N73=Row((200, ["front"])),
    N74=Row((0, [])),
)
def test_a_container_that_does_not_run_is_connected_and_disconnected(side):
    side.network("front", "10.61.0.0/24")
    web = side.create("web", {"front": {"IPAMConfig": {"IPv4Address": "10.61.0.9"}}})
    again = web.connect("front", IPAMConfig={"IPv4Address": "10.61.0.10"})
    yield "N60", (again.status, web.networks["front"]["IPAMConfig"]["IPv4Address"])
    early = web.connect("later")
    side.network("later", "10.62.0.0/24")
    yield "N62", (early.status, web.start().status, web.address("later")[:8])
    web.post("stop").ok()
    yield "N73", (web.disconnect("later").status, list(web.networks))
    yield "N74", (side.cli("network", "disconnect", "front", "web").status, networks_by_command(web))


@scenario(
    N94=Row((201, True)),
    N95=Row(["10.63.0.0/24"]),
    N96=Row(("10.63.0.", "10.63.0.", True)),
    N100=Row((403, True)),
    N101=Row(REFUSED),
)
def test_a_network_takes_its_settings_from_a_config_only_network(side):
    settings = side.network_body("front", "10.63.0.0/24")
    network = {
        "Name": "front",
        "Driver": settings.pop("Driver", "bridge"),
        "ConfigFrom": {"Network": "template"},
    }
    for host in side.hosts:
        template = side.call(
            "POST", "/networks/create", settings | {"Name": "template", "ConfigOnly": True}, host=host
        )
        side.call("POST", "/networks/create", network, host=host).ok()
    yield "N94", (template.status, side.call("GET", "/networks/template").ok()["ConfigOnly"])
    yield "N95", [pool["Subnet"] for pool in side.call("GET", "/networks/front").ok()["IPAM"]["Config"]]
    web, peer = side.run("web", "front"), side.run("peer", "front", host=1)
    yield "N96", (web.address("front")[:8], peer.address("front")[:8], peer.reaches(web.address("front")))
    yield "N100", (side.call("DELETE", "/networks/template").status, "template" in listed(side))
    yield "N101", side.cli("network", "rm", "template").outcome
