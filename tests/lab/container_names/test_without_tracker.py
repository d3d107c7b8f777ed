"""An ordinary container has no connection tracker, and the same DNS as with one."""

import signal
from collections.abc import Iterator

import pytest
from tests.lab.container_names.conftest import Stub
from tests.lab.container_names.test_first_answers import TRANSPORTS, resolver_dead, shared
from tests.lab.docker.conftest import Engines
from tests.lab.docker.containers import SERVE, WAIT, page, start
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES, dns_server
from tests.support.conntrack import entries, tracks_anyway

from plait.lab.engine import Engine
from plait.lab.image import IMAGE
from plait.lab.waiting import wait_until
from plait.net.devices import namespaces


class Scene:
    """`client` on h1 is in Plait's network with `far` on h2, and on a bridge with `beside`."""

    def __init__(self, engines: Engines, network: str) -> None:
        self.h1, h2 = shared(engines, network)
        self.h1.docker("network", "create", "side")
        self.far = start(h2, network, "far", command=(*SERVE, "80"))
        self.beside = start(self.h1, "side", "beside")
        start(self.h1, network, "client")
        self.h1.docker("network", "connect", "side", "client")
        self.stub = Stub(self.h1, "client")
        self.stub.waits_for("far", self.far)
        self.stub.waits_for_no_tracker()

    def expect_docker(self) -> None:
        for kind in TRANSPORTS:
            assert self.stub("beside", "A", kind) == {self.beside}
            assert self.stub("v4-7.example.com", "A", kind) == {"192.0.2.7"}

    def expect_both(self) -> None:
        self.expect_docker()
        assert [self.stub("far", "A", kind) for kind in TRANSPORTS] == [{self.far}] * 2

    def run(self, line: str) -> str:
        """The lab's image has no firewall's programs, so these run in a container's place."""
        return namespaces.output("nsenter", f"--net={self.stub.namespace}", *line.split())


def restart(engine: Engine, *options: str) -> None:
    engine.kill_dockerd(signal.SIGTERM)
    engine.start_dockerd(*options)


@pytest.fixture(params=["iptables", "nftables"])
def options(engines: Engines, request: pytest.FixtureRequest) -> Iterator[tuple[str, ...]]:
    """Run h1's dockerd with a firewall back end, and with live restore."""
    h1, chosen = engines["h1"], ("--live-restore",)
    if request.param == "nftables":
        if "--firewall-backend" not in h1.inside("dockerd", "--help"):
            pytest.skip("the back end for nftables needs Docker 29: make engines")
        chosen += ("--firewall-backend=nftables",)
    restart(h1, *chosen)
    yield chosen
    h1.docker("rm", "--force", *h1.docker("ps", "--all", "--quiet").split())
    restart(h1)


def test_a_container_tracks_nothing_and_keeps_its_dns_when_it_leaves(engines: Engines) -> None:
    stub = (scene := Scene(engines, "plain")).stub
    # The tracker runs for some milliseconds after the flush, and may have seen the scene's last probe.
    left = namespaces.inside(stub.namespace, entries)
    with dns_server(stub.namespace) as clients:
        scene.expect_both()
        assert not clients
        assert OWN_ANSWER in scene.h1.docker(
            "exec", "client", "nslookup", "-type=a", OWN_NAMES[0], "127.0.0.1"
        )
    wait_until(lambda: page(str(stub.namespace), scene.far), "the other host's container answers")
    assert namespaces.inside(stub.namespace, entries) <= left or tracks_anyway()

    with resolver_dead(scene.h1.host):
        scene.expect_docker()
    stub.waits_for("far", scene.far)
    stub.waits_for_no_tracker()
    scene.expect_both()

    scene.h1.docker("network", "disconnect", "plain", "client")
    wait_until(lambda: not stub.tables(), "the redirect is gone")
    scene.expect_docker()
    scene.h1.docker("network", "connect", "plain", "client")
    stub.waits_for("far", scene.far)
    stub.waits_for_no_tracker()
    scene.expect_both()


def test_a_late_sidecar_gets_the_tracker_for_its_filter_and_its_nat(engines: Engines) -> None:
    scene = Scene(engines, "filtered")
    scene.h1.docker("run", "-d", "--network=container:client", "--cap-add=NET_ADMIN", IMAGE, *WAIT)
    for rule in ("INVALID -j DROP", "ESTABLISHED -j ACCEPT", "NEW -i lo -j ACCEPT"):
        scene.run(f"iptables -A INPUT -m conntrack --ctstate {rule}")
    scene.run("iptables -P INPUT DROP")
    scene.expect_both()
    wait_until(lambda: page(str(scene.stub.namespace), scene.far), "responses pass the filter")
    with resolver_dead(scene.h1.host):
        scene.expect_docker()
    scene.stub.waits_for("far", scene.far)
    scene.expect_both()
    with dns_server(scene.stub.namespace, "127.0.0.2"):
        scene.run("iptables -t nat -I OUTPUT -p udp --dport 53 -j DNAT --to-destination 127.0.0.2")
        scene.stub.waits_for(OWN_NAMES[0], OWN_ANSWER)
        assert scene.stub("far") == {scene.far}


def test_a_container_with_net_admin_keeps_dockers_rules(engines: Engines) -> None:
    h1, _ = shared(engines, "admins")
    for name, option in (("admin", "--cap-add=NET_ADMIN"), ("plain", "--cap-add=NET_RAW")):
        start(h1, "admins", name, option)
        wait_until(
            lambda name=name: "NXDOMAIN" not in Stub(h1, name)(f"{name}.plait.internal"), "it has its name"
        )
    Stub(h1, "plain").waits_for_no_tracker()
    assert (admin := Stub(h1, "admin")).is_tracking()
    assert "plait-dns-docker" not in admin.nft("list tables")


@pytest.mark.slow
def test_dns_outlasts_a_live_restore_in_plait_and_after_it(
    engines: Engines, options: tuple[str, ...]
) -> None:
    scene = Scene(engines, "restored")
    scene.expect_both()
    scene.h1.kill_dockerd(signal.SIGTERM)
    assert (scene.stub("far"), scene.stub("beside")) == ({scene.far}, {"SERVFAIL"})
    scene.h1.start_dockerd(*options)
    scene.expect_both()
    scene.stub.waits_for_no_tracker()
    scene.expect_both()

    scene.h1.docker("network", "disconnect", "restored", "client")
    wait_until(lambda: not scene.stub.tables(), "the redirect is gone")
    restart(scene.h1, *options)
    scene.expect_docker()
