"""A container's interfaces: their names and addresses."""

from tests.lab.specification.rows import Row, scenario

CHOSEN = {"IPv4Address": "10.61.0.9", "IPv6Address": "fd00:61::9"}


@scenario(N121=Row(["eth0", "lo"]), N136=Row(set(CHOSEN.values())), N137=Row(tuple(CHOSEN.values())))
def test_an_interface_has_the_chosen_addresses(side):
    side.network("front", "10.61.0.0/24", "fd00:61::/64")
    web = side.run("web", {"front": {"IPAMConfig": CHOSEN}}, host=1)
    yield "N121", sorted(link["ifname"] for link in web.ip("link", "show", "up"))
    (link,) = web.ip("address", "show", "eth0")
    yield "N136", {address["local"] for address in link["addr_info"] if address["scope"] == "global"}
    yield "N137", (web.address("front"), web.address("front", "GlobalIPv6Address"))
