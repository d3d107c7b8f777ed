"""Which of a container's networks has its default route."""

from tests.lab.specification.rows import Row, scenario
from tests.lab.specification.sides import Container

SUBNETS = {
    "a4": ("10.61.0.0/24",),
    "b4": ("10.62.0.0/24",),
    "c46": ("10.63.0.0/24", "fd00:63::/64"),
    "d46": ("10.64.0.0/24", "fd00:64::/64"),
}
PREFERRED = {"GwPriority": 1}


def gateways(container) -> tuple[list[str], list[str]]:
    """Return the networks of the default routes, for IPv4 and for IPv6."""
    by_mac = {endpoint["MacAddress"]: name for name, endpoint in container.networks.items()}
    by_device = {link["ifname"]: by_mac.get(link.get("address")) for link in container.ip("link")}
    routes = (container.ip(family, "route", "show", "default") for family in ("-4", "-6"))
    return tuple([by_device[route["dev"]] for route in of_family] for of_family in routes)


@scenario(
    N150=Row(([], []), since="26"),
    N151=Row([(["d46"], ["d46"]), (["b4"], True)], since="28"),
    N152=Row([(["a4"], []), (["d46"], ["d46"]), (["c46"], ["c46"])]),
    N153=Row((["a4"], []), since="28"),
    N154=Row((["b4"], []), since="28"),
)
def test_the_default_route_follows_priorities_ip_versions_and_names(side):
    for name, subnets in SUBNETS.items():
        side.network(name, *subnets)
    web = side.run("web", ["b4", "a4"])
    steps = [gateways(web)]
    for network in ("d46", "c46"):
        web.connect(network).ok()
        steps.append(gateways(web))
    yield "N152", steps
    if side.has("N150"):
        side.network("closed", "10.65.0.0/24", "fd00:65::/64", Internal=True)
        yield "N150", gateways(side.run("db", "closed", host=1))
    if not side.has("N151"):
        return
    both = side.run("both", {"c46": {}, "d46": PREFERRED}, host=1)
    # Before 29.5, Docker prefers a network with both IP versions to any priority.
    other, of_v6 = ("c46", ["c46"]) if side.docker >= (29, 5) else ("a4", [])
    v4, v6 = gateways(side.run("split", {other: {}, "b4": PREFERRED}, host=1))
    yield "N151", [gateways(both), (v4, v6 == of_v6)]
    side.call(
        "POST", "/v1.47/containers/create?name=old", side.container_body({"a4": {}, "b4": PREFERRED})
    ).ok()
    (old := Container(side, "old")).start().ok()
    yield "N153", gateways(old)
    old.disconnect("b4").ok()
    side.call("POST", "/v1.44/networks/b4/connect", {"Container": "old", "EndpointConfig": PREFERRED}).ok()
    yield "N154", gateways(old)
