"""Docker on hosts without an agent, by the relay."""

from collections.abc import Iterator
from functools import partial

import dns.reversename
import pytest
from tests.lab.conftest import lab_name
from tests.lab.container_names.conftest import Stub
from tests.lab.docker.conftest import Engines, create_network
from tests.lab.docker.containers import SERVE, WAIT, address, logs, page, says, start, status
from tests.lab.docker.test_identity import BUILT, EVERY_LABEL, build, of_compose, rebuild
from tests.lab.outside.ways import exit_of, external
from tests.lab.pool.conftest import DRIVEN

from plait.intent import audit
from plait.intent.cluster.containers import read_containers
from plait.lab.engine import start_engines
from plait.lab.errors import CommandError
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action
from plait.store import keys

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, outside=True) as lab:
        lab.pool.start(controllers=2, docker=True, lease_ttl_s=4)
        yield lab


@pytest.fixture(scope="module")
def engines(lab: Lab) -> Engines:
    made = start_engines(lab.hosts.values())
    for engine in made.values():
        create_network("web", "--ipv6", "--subnet=10.7.0.0/24", "--subnet=fd00:7::/64", engine)
    start(made["h2"], "web", "far")
    return made


def pings(engines: Engines, container: str, target: str) -> bool:
    return bool(says(engines["h1"], "exec", container, "ping", "-c", "1", "-W", "1", target))


def ports(lab: Lab) -> set[str]:
    return {port.device for port in lab.frontend.run(lambda intent: intent.ports.list())}


def listed(lab: Lab) -> set[tuple[str, str]]:
    containers = lab.frontend.run(lambda intent: read_containers(intent.store))
    return {(record.host, record.name) for record in filter(containers.is_current, containers.records)}


def test_containers_of_two_hosts_meet_by_name_and_leave_nothing(lab: Lab, engines: Engines) -> None:
    before = ports(lab)
    start(engines["h1"], "web", "near", *(f"--network-alias=site{number}.test" for number in range(200)))
    ping = "exec", "far", "ping", "-c", "1", "-W", "1", "site199.test"
    wait_until(lambda: says(engines["h2"], *ping), "far reaches near by its last alias")
    for target in ("far", address(engines["h2"], "far", "web", "GlobalIPv6Address")):
        wait_until(lambda target=target: pings(engines, "near", target), f"near reaches {target}")
    (device,) = ports(lab) - before
    assert lab.host("h1").run("cat", f"/proc/sys/net/ipv4/conf/{device}/arp_ignore").strip() == "8"
    wait_until(lambda: listed(lab) == {("h1", "near"), ("h2", "far")}, "'plait ps' has both")
    engines["h1"].docker("rm", "--force", "near")
    wait_until(lambda: listed(lab) == {("h2", "far")}, "'plait ps' has the other")
    assert ports(lab) == before
    assert device not in lab.host("h1").run("ip", "link")
    assert lab.frontend.run(lambda intent: audit(intent.store)) == []


def test_a_container_has_docker_s_names_on_both_hosts(engines: Engines) -> None:
    for engine in engines.values():
        engine.docker(
            "network", "create", "-d=plait", "--ipam-driver=plait", "-o=plait.network=front", "shop_front"
        )
    names = {start(engines[host], "shop_front", f"on-{host}"): f"on-{host}.shop_front" for host in engines}
    start(engines["h1"], "shop_front", "asking", "--link=on-h2:linked")
    stub = Stub(engines["h1"], "asking")
    for ip, name in names.items():
        reverse = dns.reversename.from_address(ip).to_text()
        wait_until(lambda reverse=reverse, name=name: stub(reverse, "PTR") == {f"{name}."}, f"{ip} is {name}")
        stub.waits_for(name, ip)
    assert stub("linked") == stub("on-h2")
    for host, engine in engines.items():
        engine.docker("rm", "--force", f"on-{host}", *["asking"] * (host == "h1"))
        engine.docker("network", "rm", "shop_front")


def test_a_container_whose_group_is_missing_stays_closed_until_it_exists(lab: Lab, engines: Engines) -> None:
    far = address(engines["h2"], "far", "web")
    start(engines["h1"], "web", "labelled", "--label", "plait.groups=app")
    wait_until(lambda: "is closed" in str(lab.host("h1").ask("status")["components"]), "status names it")
    assert not pings(engines, "labelled", far)
    lab.frontend.run(lambda intent: intent.groups.create("app"))
    wait_until(lambda: pings(engines, "labelled", far), "it is opened", timeout_s=20)
    engines["h1"].docker("rm", "--force", "labelled")


def test_a_refusal_reaches_docker_s_user(engines: Engines) -> None:
    with pytest.raises(CommandError, match="--ipam-driver plait"):
        engines["h1"].docker("network", "create", "--driver", "plait", "wrong")


def test_a_published_port_is_reached_by_both_families_and_sees_the_client(lab: Lab, engines: Engines) -> None:
    internet, engine = external(lab), engines["h1"]
    subnets = ("--ipv6", "--subnet=10.8.0.0/24", "--subnet=fd00:8::/64")
    create_network("shop", *subnets, f"--opt=plait.external={internet.name}", engine)
    start(engine, "shop", "server", "-p", "8080:80", command=(*SERVE, "80"))
    outside = wait_until(lambda: exit_of(lab, "h1", internet), "h1 is outside")
    for at in (f"{outside.address(4)}:8080", f"[{outside.address(6)}]:8080"):
        wait_until(partial(page, lab.outside.far, at), f"{at} leads to the server")
    assert all(f"[{client}]" in logs(engine, "server") for client in (f"::ffff:{FAR_V4}", FAR_V6))
    with pytest.raises(CommandError, match="is published at this host already, for port 'server'"):
        start(engine, "shop", "second", "-p", "8080:80")
    engine.docker("rm", "--force", "server", "second")
    assert not lab.frontend.run(lambda intent: intent.store.snapshot(keys.PUBLICATIONS)).items


def test_containers_start_through_a_takeover_and_a_restart_of_the_relay(lab: Lab, engines: Engines) -> None:
    far, before = address(engines["h2"], "far", "web"), ports(lab)
    start(engines["h1"], "web", "before")
    lab.pool.kill(lab.pool.records().claims["h1"])
    start(engines["h1"], "web", "during")
    lab.journal.process("h1/relay").kill()
    wait_until(
        lambda: "is not connected" in lab.host("h1").ask("status")["components"]["docker"], "it is missed"
    )
    lab.pool.start_relay(lab.host("h1"))
    lab.pool.wait_settled(*DRIVEN)
    for container in ("before", "during"):
        wait_until(lambda container=container: pings(engines, container, far), f"{container} reaches far")
        engines["h1"].docker("rm", "--force", container)
    assert ports(lab) == before


def test_the_relay_shows_an_image_s_labels_and_the_service_of_a_hook(
    lab: Lab, engines: Engines, tmp_path
) -> None:
    h1 = engines["h1"]
    lab.frontend.run(lambda intent: intent.groups.create("quiet", egress=Action.DENY))
    build(h1, tmp_path, "pad-api", f"LABEL plait.groups=quiet {' '.join(of_compose(**BUILT))}")
    with pytest.raises(CommandError, match=r"image 'pad-api' sets the label 'plait\.groups'"):
        h1.docker("run", "--rm", "--network=web", "pad-api", "sh")
    own = (f"--label={label}" for label in ("plait.groups=quiet,quiet", *of_compose(config_hash="1")))
    service = h1.docker("run", "--detach", "--network=web", *own, "pad-api", *WAIT)
    ping = (IMAGE, "ping", "-c", "1", "-W", "2", address(engines["h2"], "far", "web"))
    run = ("run", "--rm", "--network=web", *(f"--label={label}" for label in of_compose(**BUILT)))
    assert says(h1, *run, *ping)
    assert not says(h1, *run, f"--volumes-from={service}", *ping)
    h1.docker("rm", "--force", service)


def test_a_new_controller_knows_the_images_that_a_rebuild_has_deleted(
    lab: Lab, engines: Engines, tmp_path
) -> None:
    h1, far = engines["h1"], address(engines["h2"], "far", "web")
    lab.frontend.run(lambda intent: intent.groups.create("own"))
    images = {"plain": "LABEL plain=1", "evil": f"LABEL {EVERY_LABEL}"}
    for name, line in images.items():
        rebuild(h1, tmp_path, name, line)
        h1.docker("create", f"--name={name}", "--network=web", "-lplait.groups=own", name, *WAIT)
        rebuild(h1, tmp_path, name, line)
    controller = lab.pool.records().claims["h1"]
    lab.pool.kill(controller)
    lab.pool.start_controller(controller)
    wait_until(lambda: says(h1, "start", "plain"), "a controller serves the host", timeout_s=60)
    wait_until(lambda: pings(engines, "plain", far), "the ordinary image has its network")
    wait_until(lambda: ("h1", "evil") in listed(lab), "the controller has inspected the other container")
    with pytest.raises(CommandError, match="image 'evil' sets the label"):
        h1.docker("start", "evil")
    assert "can't be read" not in status(lab)
    h1.docker("rm", "--force", *images)
