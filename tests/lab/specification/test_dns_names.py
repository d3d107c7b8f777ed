"""The names of containers, and the answers for them. Clients run on host 0, and most others on host 1."""

from concurrent.futures import ThreadPoolExecutor

import dns.edns
import dns.flags
from tests.lab.specification.name_servers import (
    EMPTY,
    FORWARDED,
    Stub,
    at,
    host_servers,  # noqa: F401
    reverse_name,
    values_of,
)
from tests.lab.specification.rows import Row, scenario
from tests.lab.specification.sides import Container, soon

FRONT, FRONT_V6, BACK = "10.71.0.0/24", "fd00:71::/64", "10.72.0.0/24"
WEB, WEB_V6, NEAR, NEAR_V6 = "10.71.0.20", "fd00:71::20", "10.71.0.21", "fd00:71::21"
WEB_BACK, DB = "10.72.0.20", "10.72.0.22"
REVERSE = {
    WEB: ["web.shop_front."],
    WEB_V6: ["web.shop_front."],
    WEB_BACK: ["web.back."],
    NEAR: ["near.shop_front."],
    NEAR_V6: ["near.shop_front."],
}


@scenario(
    D103=Row([[WEB], [NEAR]]),
    D104=Row([[WEB]] * 4),
    D105=Row([[WEB_BACK], FORWARDED]),
    D106=Row([WEB, NEAR]),
    D107=Row([[WEB]] * 2),
    D108=Row({"Web": [WEB], "app": [WEB, NEAR], "Www": [WEB]}, since="25"),
    D109=Row(["the id", "box"], since="25"),
    D113=Row([[DB], [WEB]]),
    D114=Row(FORWARDED),
    D121=Row([[WEB], [WEB_V6]]),
    D122=Row([WEB_V6]),
    D123=Row(EMPTY),
    D124=Row([EMPTY, EMPTY]),
    D125=Row([True, True, True]),
    D128=Row([2, 2, 2]),
    D129=Row({600}, plait={5}),
    D130=Row([True] * 5),
    D131=Row([True] * 5),
    D132=Row(REVERSE),
    D133=Row([[WEB, NEAR], [WEB_BACK]]),
    D134=Row([[WEB], FORWARDED], plait=[[WEB], [WEB]]),
    D135=Row(FORWARDED),
    D136=Row([DB]),
    D137=Row([[WEB], FORWARDED]),
    D138=Row([WEB]),
)
def test_names_and_addresses_resolve_in_shared_networks(side):
    """As after a move of a Compose project, Plait's name of the first network is not Docker's."""
    side.network("shop_front", FRONT, FRONT_V6, Options={"plait.network": "front"} if side.is_plait else {})
    side.network("back", BACK)
    front = at(WEB, "app", "Www", v6=WEB_V6)
    web = side.run("Web", {"shop_front": front, "back": at(WEB_BACK, "app", "api")}, host=1, Hostname="box")
    side.run("db", {"back": at(DB, "near.shop_front")}, host=1)
    linked = at(NEAR, "app", v6=NEAR_V6, Links=["Web:linked", "Web:client"])
    near = Stub(side.run("near", {"shop_front": linked}, HostConfig={"DnsOptions": ["ndots:2"]}))
    only_front = Stub(side.run("client", "shop_front"))
    both = Stub(side.run("both", ["shop_front", "back"]))
    only_front.settled("app", [WEB, NEAR])
    both.settled("api", [WEB_BACK])
    both.settled("db", [DB])

    yield "D103", [only_front("Web"), only_front("near")]
    yield "D104", [only_front(name) for name in ("web", "WEB", "www", "WWW")]
    yield "D105", [both("api"), only_front("api")]
    yield "D106", only_front("app")
    id = web.inspect()["Id"][:12]
    yield "D107", [only_front(id), only_front("box")]
    if side.has("D108"):
        names = web.networks["shop_front"]["DNSNames"]
        yield "D108", {name: only_front(name) for name in names[:3]}
        yield "D109", [name.replace(id, "the id") for name in names[3:]]
    yield "D113", [both("db"), both("www")]
    yield "D114", only_front("db")
    yield "D121", [near("web"), near("web", "AAAA")]
    yield "D122", only_front("web", "AAAA")
    yield "D123", both("db", "AAAA")
    yield "D124", [only_front("web", "MX"), only_front("near", "MX")]
    yield "D125", [isinstance(only_front(name, "TXT"), list) for name in ("web", "near", "web.shop_front")]
    cookie = dns.edns.GenericOption(10, bytes(8))  # As dig sends it.
    kinds = {}, {"by_tcp": True}, {"use_edns": 0, "options": [cookie]}
    yield "D128", [len({values_of(near.message("app", **kind))[0] for _ in range(40)}) for kind in kinds]
    questions = ("web", "A"), ("near", "A"), ("web", "AAAA"), (reverse_name(WEB), "PTR")
    yield "D129", {only_front.message(*question).answer[0].ttl for question in questions}

    reverse = {address: (both if address == WEB_BACK else only_front).reverse(address) for address in REVERSE}
    yield "D130", [isinstance(names, list) for names in reverse.values()]
    forward = {
        address: (both if address == WEB_BACK else only_front)(names[0], "AAAA" if ":" in address else "A")
        for address, names in reverse.items()
    }
    yield "D131", [address in addresses for address, addresses in forward.items()]
    yield "D132", {address: [name.lower() for name in names] for address, names in reverse.items()}

    yield "D133", [both("app.shop_front"), both("app.back")]
    yield "D134", [only_front("WEB.shop_front"), only_front("web.SHOP_FRONT")]
    yield "D135", only_front("db.back")
    yield "D136", both("near.shop_front")
    yield "D137", [near("linked"), only_front("linked")]
    yield "D138", near("client")


@scenario(
    D110=Row([["new", "app"], ["new", "api"]], since="25"),
    D115=Row([[[WEB], [WEB]]] * 2),
    D116=Row([[[WEB_BACK], [WEB_BACK]]] * 2),
    D117=Row([[FORWARDED, FORWARDED]] * 2),
    D118=Row([[FORWARDED, FORWARDED]] * 2),
    D119=Row([[[WEB], FORWARDED, [WEB_BACK], FORWARDED, ["new.front."]]] * 2),
)
def test_names_follow_a_container(side):
    """Its own host has the names of a start or a connect at once. All else takes a moment."""
    side.network("front", FRONT)
    side.network("back", BACK)
    near, far = (Stub(side.run(f"client{host}", ["front", "back"], host=host)) for host in (0, 1))

    def seen(*questions):
        here = [near(*question) for question in questions]
        return [
            here,
            [far.settled(name, answer, *type) for (name, *type), answer in zip(questions, here, strict=True)],
        ]

    never_healthy = {"Test": ["CMD", "false"], "Interval": 10**12}
    web = side.run("web", {"front": at(WEB, "app")}, Healthcheck=never_healthy)
    yield "D115", seen(["web"], ["app"])
    web.connect("back", **at(WEB_BACK, "api")).ok()
    yield "D116", seen(["web.back"], ["api"])

    web.post("rename?name=new").ok()
    near.settled("web", FORWARDED)
    yield "D119", seen(["new.front"], ["web"], ["new.back"], ["web.back"], [reverse_name(WEB), "PTR"])
    web = Container(side, "new")
    if side.has("D110"):
        yield "D110", [web.networks[network]["DNSNames"][:-1] for network in ("front", "back")]

    web.disconnect("back").ok()
    near.settled("api", FORWARDED)
    yield "D117", seen(["new.back"], ["api"])
    web.post("stop").ok()
    near.settled("app", FORWARDED)
    yield "D118", seen(["new"], ["app"])


@scenario(
    D126=Row({"priority": "a", "external": "d", "versions": "d", "name": "b", "AAAA": EMPTY}, since="28")
)
def test_the_first_network_with_a_name_answers(side):
    subnets = {name: f"10.73.{number}" for number, name in enumerate("abcd")}
    for name, prefix in subnets.items():
        v6 = [f"fd00:73:{name}::/64"] * (name == "d")
        side.network(name, f"{prefix}.0/24", *v6, Internal=name == "a")
    owners = {
        "a": ["one", "two"],
        "b": ["three", "four"],
        "c": ["three", "four"],
        "d": ["one", "two", "three"],
    }
    side.run("all", {name: at(f"{subnets[name]}.20", *owners[name]) for name in subnets}, host=1)
    plain = Stub(side.run("plain", list(subnets)))
    chosen = Stub(side.run("chosen", {"a": {"GwPriority": 1}, "d": {}}))
    for name, prefix in subnets.items():
        plain.settled(f"{owners[name][0]}.{name}", [f"{prefix}.20"])

    def network(stub, name):
        (address,) = stub(name)
        return next(name for name, prefix in subnets.items() if address == f"{prefix}.20")

    yield (
        "D126",
        {
            "priority": network(chosen, "one"),
            "external": network(plain, "two"),
            "versions": network(plain, "three"),
            "name": network(plain, "four"),
            "AAAA": chosen("one", "AAAA"),
        },
    )


MEMBERS = 36
LONG = ".".join(["x" * 62] * 4)
"""With this name, the AAAA records of all members need more than the usual 1232 bytes of EDNS."""


@scenario(D127=Row([(True, False), (True, False), (False, True), (False, True)], since="25"))
def test_a_long_answer_is_truncated_only_if_it_does_not_fit(side):
    side.network("front", FRONT, FRONT_V6)
    member = {"front": {"Aliases": [LONG]}}
    with ThreadPoolExecutor(4) as pool:
        members = list(pool.map(lambda n: side.run(f"m{n}", member, host=n % 2), range(MEMBERS)))
    stub = Stub(members[0])
    addresses = sorted(member.address("front", "GlobalIPv6Address") for member in members)
    soon(lambda: stub(LONG, "AAAA", by_tcp=True) == addresses)
    kinds = {}, {"use_edns": 0, "payload": 1000}, {"use_edns": 0, "payload": 4096}, {"by_tcp": True}
    responses = [stub.message(LONG, "AAAA", **kind) for kind in kinds]
    yield "D127", [(bool(each.flags & dns.flags.TC), len(values_of(each)) == MEMBERS) for each in responses]
