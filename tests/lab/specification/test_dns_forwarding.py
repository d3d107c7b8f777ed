"""A container's resolv.conf, and the queries that go to upstream servers."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from select import select

from tests.lab.specification.name_servers import (
    ASKED,
    EMPTY,
    FORWARDED,
    RESOLV_CONF,
    Stub,
    at,
    host_servers,  # noqa: F401
    opened,
    serving,
)
from tests.lab.specification.rows import Row, scenario

from plait.lab.outside import FAR_V4
from plait.net.containers.dns_redirect import DOCKER

FRONT, VAULT = "10.74.0.0/24", "10.75.0.0/24"
FAR, CLIENT, IN_VAULT = "10.74.0.20", "10.74.0.21", "10.75.0.20"


def resolv_conf(container):
    """Return the lines without comments."""
    lines = (container.root / "etc/resolv.conf").read_text().splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def setting(container, name):
    """Return the values of the lines with a name; None without such a line."""
    lines = [line.split()[1:] for line in resolv_conf(container) if line.split()[0] == name]
    return [value for line in lines for value in line] if lines else None


def run(side, name, networks="front", **settings):
    return side.run(name, networks, HostConfig=settings)


def leaves(stub, name):
    """Return the answer for a name that no other test uses, and whether a server of the host has got it."""
    name = f"{name}.{stub.container.engine.host.name}.test"
    return stub(name), any((number, name) in ASKED for number in range(1, 5))


@contextmanager
def host_has(side, lines):
    """Add lines to the resolv.conf of host 0."""
    side.engines[0].resolv_conf.write_text(RESOLV_CONF + lines)
    try:
        yield
    finally:
        side.engines[0].resolv_conf.write_text(RESOLV_CONF)


@contextmanager
def dockerd_has(side, *flags):
    """Run the dockerd of host 0 with further flags."""
    engine = side.engines[0]
    engine.kill_dockerd()
    engine.start_dockerd(*flags)
    try:
        yield
    finally:
        side.clear()
        engine.kill_dockerd()
        engine.start_dockerd()


@scenario(
    D69=Row(["127.0.0.11"]),
    D70=Row(True),
    D71=Row(True),
    D72=Row(["ndots:0", "use-vc"]),
    D73=Row([["ndots:0"], ["ndots:0"]], since="26"),
    D74=Row(["own.test", "second.test"]),
    D76=Row(["host.test"]),
    D77=Row(["own.test", "second.test"], since="26"),
    D78=Row(None),
    D79=Row(["attempts:2", "unheard-of"]),
)
def test_resolv_conf_has_the_settings_of_the_container_or_of_its_host(side):
    side.network("front", FRONT)
    plain = run(side, "plain")
    yield "D69", setting(plain, "nameserver")
    with host_has(side, "search host.test\noptions ndots:3 rotate\n"):
        of_host = run(side, "of-host")
        options, domains = ["attempts:2", "ndots:20", "unheard-of"], ["own.test", "second.test"]
        own = run(side, "own", DnsOptions=options, DnsSearch=domains)
        bare = run(side, "bare", DnsOptions=["use-vc"], DnsSearch=["."])
        if side.has("D73"):
            odd = run(side, "odd", DnsOptions=["ndots:many"], DnsSearch=[domains[0], ".", domains[1]])
            yield "D73", [setting(plain, "options"), setting(odd, "options")]
            yield "D77", setting(odd, "search")
    yield "D70", "ndots:20" in setting(own, "options")
    yield "D71", "ndots:3" in setting(of_host, "options")
    yield "D72", sorted(setting(bare, "options"))
    yield "D74", setting(own, "search")
    yield "D76", setting(of_host, "search")
    yield "D78", setting(bare, "search")
    yield "D79", [option for option in setting(own, "options") if option != "ndots:20"]


@scenario(
    D80=Row(["nameserver 192.0.2.99"]),
    D81=Row([[FAR], FORWARDED, ["192.0.2.2"]], since="26"),
    D82=Row(["127.0.0.11"]),
    D83=Row(True),
    D84=Row(True),
    D85=Row(FORWARDED),
)
def test_resolv_conf_changes_only_when_the_resolver_starts(side):
    side.network("front", FRONT)
    side.network("vault", VAULT)
    far, bridged = side.run("far", {"front": at(FAR)}, host=1), run(side, "bridged", "bridge")
    bridged.connect("front").ok()
    yield "D82", setting(bridged, "nameserver")
    stub = Stub(bridged)
    if side.has("D81"):
        yield "D81", [stub.settled("far", [FAR]), stub("www.test"), stub("refused.test")]

    def is_kept(container):
        before, after = resolv_conf(container), []
        for change in (container.connect, container.disconnect):
            change("vault").ok()
            after.append(resolv_conf(container))
        return after == [before, before]

    yield "D83", is_kept(far)
    yield "D84", is_kept(bridged)
    far.exec("sh", "-c", "echo nameserver 192.0.2.99 >/etc/resolv.conf").ok()
    yield "D80", is_kept(far) and resolv_conf(far)
    bridged.disconnect("front").ok()
    yield "D85", stub.settled("www.test", FORWARDED)


@scenario(
    D144=Row(FORWARDED),
    D147=Row([["192.0.2.9"], False]),
    D151=Row([FORWARDED, ["192.0.2.2"], ["127.0.0.1"]]),
    D152=Row([CLIENT]),
    D153=Row([["192.0.2.2"], ["192.0.2.3"], "SERVFAIL"], since="25"),
    D155=Row(["NXDOMAIN", "NOTIMP"], since="25"),
    D156=Row(False),
    D157=Row(["192.0.2.1"], since="28"),
    D158=Row(["SERVFAIL", "SERVFAIL", EMPTY], since="28"),
    D159=Row([FORWARDED, FORWARDED, ["2001:db8::1"]]),
    D160=Row(FORWARDED),
    D161=Row([EMPTY, EMPTY]),
    D175=Row([[FAR], [FAR], []]),
)
def test_other_names_go_to_the_servers_of_the_container_or_of_its_host(side):
    side.network("front", FRONT)
    far = side.run("far", {"front": at(FAR)}, host=1)
    plain = Stub(run(side, "plain"))
    plain.settled("far", [FAR])
    yield "D144", plain("www.test")
    yield "D151", [plain("www.test"), plain("refused.test"), plain("refused.test", "TXT")]
    failures = "servfail.test", "refused-servfail.test", "servfail-refused-servfail.test"
    if side.has("D153"):
        yield "D153", list(map(plain, failures))
        yield "D155", [plain("nxdomain.test"), plain("notimp.test")]
    plain(name := f"refused-refused-refused.{side.engines[0].host.name}.test", timeout_s=2)
    yield "D156", (4, name) in ASKED
    yield "D159", [plain("nobody.front"), plain("far.test"), plain("far.test", "AAAA")]
    yield "D160", plain("printer")

    own = Stub(run(side, "own", {"front": at(CLIENT)}, Dns=[FAR], DnsOptions=["ndots:1"]))
    assert own.container.reaches(FAR)
    with serving([(far.namespace, "", 9)]):
        yield "D147", list(leaves(own, "own"))
        yield "D152", own("www.test", "TXT")
        yield "D161", [own("printer"), own("printer", "AAAA")]
    if side.has("D157"):
        closed = "127.0.0.1", "127.0.0.2"
        yield "D157", Stub(run(side, "fourth", Dns=[DOCKER[0], *closed, FAR_V4]))("www.test")
        looping = Stub(run(side, "looping", Dns=[DOCKER[0]], DnsOptions=["ndots:1"]))
        yield "D158", [looping("www.test"), looping("printer", "TXT"), looping("printer")]

    with opened(plain.namespace) as udp, opened(plain.namespace, socket.SOCK_STREAM) as tcp:
        udp.bind(DOCKER)
        tcp.bind(DOCKER)
        tcp.listen()
        yield "D175", [plain("far"), plain("far", by_tcp=True), select([udp, tcp], [], [], 0)[0]]


@scenario(
    D145=Row([False, False], since="26"),
    D146=Row(["SERVFAIL", "SERVFAIL", "SERVFAIL", EMPTY, EMPTY], since="26"),
    D149=Row(["192.0.2.9"], since="26"),
)
def test_an_internal_network_has_only_servers_of_its_own(side):
    side.network("vault", VAULT, Internal=True)
    server = side.run("server", {"vault": at(IN_VAULT)}, host=1)
    own = Stub(run(side, "own", "vault", Dns=[IN_VAULT]))
    assert own.container.reaches(IN_VAULT)
    with serving([(server.namespace, "", 9)]):
        yield "D149", own("www.test")
    plain = Stub(run(side, "plain", "vault"))
    outside = Stub(run(side, "outside", "vault", Dns=[FAR_V4]))
    yield "D145", [leaves(plain, "internal")[1], leaves(outside, "unreachable")[1]]
    dotted = Stub(run(side, "dotted", "vault", DnsOptions=["ndots:1"]))
    with host_has(side, "options ndots:2\n"):
        by_host = Stub(run(side, "by-host", "vault"))("printer")
    yield (
        "D146",
        [plain("www.test"), plain("printer"), dotted("www.test"), dotted("printer"), by_host],
    )


@scenario(D154=Row([["192.0.2.2"], "SERVFAIL"], since="25"))
def test_silent_servers_end_in_a_failure(side):
    """The client waits a second longer than Docker does for three servers."""
    side.network("front", FRONT)
    plain = Stub(run(side, "plain"))
    with ThreadPoolExecutor() as pool:
        names = "silent.test", "silent-silent-silent.test"
        yield "D154", list(pool.map(lambda name: plain(name, timeout_s=13), names))


@scenario(
    D75=Row(["daemon.test"]), D148=Row([["192.0.2.9"], False, [CLIENT]]), D150=Row(["192.0.2.8"], since="26")
)
def test_the_settings_of_dockerd_replace_those_of_the_host(side):
    with dockerd_has(side, f"--dns={IN_VAULT}", f"--dns={FAR}", "--dns-search=daemon.test"):
        side.network("front", FRONT)
        side.network("vault", VAULT, Internal=True)
        far = side.run("far", {"front": at(FAR)}, host=1)
        server = side.run("server", {"vault": at(IN_VAULT)}, host=1)
        client, inside = Stub(run(side, "client", {"front": at(CLIENT)})), Stub(run(side, "inside", "vault"))
        yield "D75", setting(client.container, "search")
        assert client.container.reaches(FAR)
        assert inside.container.reaches(IN_VAULT)
        with serving([(far.namespace, "", 9), (server.namespace, "", 8)]):
            yield "D148", [*leaves(client, "daemon"), client("www.test", "TXT")]
            yield "D150", inside("www.test")
