"""A container's /etc/hosts."""

from tests.lab.specification.rows import Row, scenario

GATEWAY = {"ExtraHosts": ["outside:host-gateway"]}
WITHOUT_IPV6 = {"Sysctls": {"net.ipv6.conf.all.disable_ipv6": "1"}}


def fixed(v4: str, v6: str = "") -> dict[str, object]:
    return {"IPAMConfig": {"IPv4Address": v4, "IPv6Address": v6} if v6 else {"IPv4Address": v4}}


def lines_with(container, name: str) -> dict[str, list[str]]:
    """Return the names by address, of the lines that have `name`."""
    lines = map(str.split, (container.root / "etc/hosts").read_text().splitlines())
    return {line[0]: line[1:] for line in lines if name in line[1:]}


def names_of(container, name: str, address: str) -> list[str] | None:
    """Return the names of an IPv4 address in either notation; N162 judges the notation."""
    lines = lines_with(container, name)
    return lines.get(address) or lines.get(f"::ffff:{address}")


@scenario(
    N162=Row(
        (["10.61.0.9", "fd00:61::9"], ["10.61.0.7"], True),
        since="28",
        plait=(["::ffff:10.61.0.9", "fd00:61::9"], [], True),
        fixed_in="29.1",
    ),
    N163=Row([["www.shop.example", "www"], ["db.eu", "db"]]),
    N164=Row(["www.shop.example", "www"]),
    N165=Row([(False, True), (False, False)], since="28"),
    N167=Row(["172.17.0.1"]),
)
def test_the_hosts_file_has_the_container_s_addresses(side):
    side.network("front", "10.61.0.0/24", "fd00:61::/64")
    side.network("back", "10.62.0.0/24")
    front = {"front": fixed("10.61.0.9", "fd00:61::9")}
    web = side.run("web", front, Hostname="www", Domainname="shop.example", HostConfig=GATEWAY)
    db = side.run("db", {"front": fixed("10.61.0.8")}, host=1, Hostname="db.eu")
    if side.has("N162"):
        old = side.run(
            "old", {"front": fixed("10.61.0.7")}, host=1, Hostname="legacy", HostConfig=WITHOUT_IPV6
        )
        yield (
            "N162",
            (sorted(lines_with(web, "www")), sorted(lines_with(old, "legacy")), old.reaches("legacy")),
        )
    yield "N163", [names_of(web, "www", "10.61.0.9"), names_of(db, "db", "10.61.0.8")]
    yield "N167", list(lines_with(web, "outside"))
    web.connect("back", **fixed("10.62.0.9")).ok()
    yield "N164", names_of(web, "www", "10.62.0.9")
    steps = []
    for network in ("back", "front"):
        web.disconnect(network).ok()
        steps.append((bool(names_of(web, "www", "10.62.0.9")), bool(lines_with(web, "www"))))
    yield "N165", steps
