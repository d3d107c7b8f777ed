"""docs/how-to/mixed.md, with Compose, libvirt, Caddy and Kubernetes, on a node with Docker's bridge."""

import pytest
import yaml
from tests.lab.kubernetes import objects
from tests.lab.kubernetes.pods import fetch, is_closed, settle, soon, start
from tests.lab.kubernetes.test_everyday import PROBES, WEB, cluster_ips
from tests.support.daemons.caddy import Browser, LabProxy
from tests.support.daemons.libvirt import INITRD, Libvirt, Shell, blocks
from tests.support.daemons.pebble import Pebble

from plait.lab.engine import start_engines
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

CREATE, START, PUBLISH, ADMIT, UNDO = blocks("mixed.md", "sh h1")
COMPOSE, POLICY = blocks("mixed.md", "yaml")
SITE = "ledger.example.com"


@pytest.fixture(scope="module")
def engine(lab, cluster):
    engine = start_engines([lab.host("h1")])["h1"]
    yield engine
    engine.kill_dockerd()


@pytest.fixture(scope="module")
def browser(lab, cluster):
    host = lab.host("h1")
    with Pebble(lab).running() as ca:
        ca.records[SITE] = host.address
        host.kill_agent()
        cluster.first.start_agent(dns_upstreams=FAR_V4)
        lab.wait_ready("h1", timeout_s=90)
        (proxy := LabProxy(host, ca)).set_up()
        yield Browser(lab, ca)
        proxy.remove()


def test_a_container_on_dockers_bridge_does_not_pass_as_its_node(lab, cluster, engine, namespace):
    place, node = namespace(), lab.host("h1")
    port = {"port": 80, "targetPort": "http", "nodePort": 30088}
    (web,) = start(
        cluster,
        objects.policy(f"{place}/far", WEB, ingress=[{"from": [{"ipBlock": {"cidr": f"{FAR_V4}/32"}}]}]),
        objects.service(f"{place}/web", WEB, port, type="NodePort"),
        objects.pod(f"{place}/web", "h1", labels=WEB, container=PROBES),
    )
    settle(cluster)
    engine.docker("run", "-d", "--name", "bridged", "lab", "sleep", "600")
    bridged = engine.namespaces()["bridged"]
    for target in (web.addresses[0], 8080), (cluster_ips(cluster, place)[0], 80):
        assert soon(node.namespace, *target) == "web"
        assert is_closed(bridged, *target)
    assert soon(lab.provider.far, node.address, 30088) == "web"
    assert is_closed(bridged, node.address, 30088)
    cluster.kubectl("delete", "-n", place, "networkpolicy/far")
    assert soon(bridged, node.address, 30088) == "web"
    engine.docker("rm", "-f", "bridged")


@pytest.mark.skipif(not INITRD.exists(), reason="make kubernetes runs it")
def test_a_container_a_machine_and_a_pod_follow_the_guide(lab, cluster, engine, browser, namespace):
    shop, host = namespace(), lab.host("h1")
    web, stranger = start(
        cluster,
        objects.pod(f"{shop}/web", "h2", labels=WEB),
        objects.pod(f"{namespace()}/stranger", "h2"),
        objects.service(f"{shop}/web", WEB),
    )
    (h1 := Libvirt(host)).start()
    h1.follow(blocks("libvirt.md", "sh h1 h2")[0] + CREATE.replace("shop", shop) + START)
    (file := h1.directory / "compose.yaml").write_text(
        COMPOSE.replace("nginx", "lab\n    command: httpd -f\n    stop_signal: SIGKILL")
    )
    engine.compose("-f", str(file), "up", "-d")
    cluster.kubectl("apply", objects=[policy := yaml.safe_load(POLICY.replace("shop", shop))])
    settle(cluster)
    h1.follow(PUBLISH)
    wait_until(lambda: "plait-proxy" in h1.follow("plait group list"), "the proxy has joined", timeout_s=60)
    h1.follow(ADMIT)
    members = lab.frontend.run(lambda intent: intent.lookup.all_ports(["vm-1", "app/bills"]))
    # The host accepts connections to a published port while the guest still boots.
    with Shell(web.netns, members[0].ips[0]):
        assert browser.soon(SITE, host.address) == "a guest\n"
    pages = {"bills": "it works", "vm-1": "a guest", f"web.{shop}.svc": "web"}
    with Shell(lab.provider.far, host.address, 2222) as guest:
        for name, page in pages.items():
            assert guest.run(f"wget -qO- http://{name}/") == page
            assert (
                engine.compose("-f", str(file), "exec", "-T", "bills", "wget", "-qO-", name).strip() == page
            )
            full = name if "." in name else f"{name}.plait.internal"
            assert cluster.kubectl("exec", "-n", shop, "web", "--", "wget", "-qO-", full).strip() == page
    for address in (*(port.ips[0] for port in members), cluster_ips(cluster, shop)[0]):
        assert fetch(web.netns, address, 80)
        assert is_closed(stranger.netns, address, 80)
    h1.follow("plait why app/bills vm-1 --port 80\nplait status --wait 90")
    engine.compose("-f", str(file), "down")
    cluster.kubectl("delete", objects=[policy])
    h1.virsh("destroy", "vm-1")
    settle(cluster)
    h1.follow(UNDO + "\nplait group delete plait-proxy")
