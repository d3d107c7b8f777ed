"""A virtual machine on Plait as a client of Services, and as a node whose pods have subports."""

import re
import signal
from contextlib import contextmanager

import pytest
from tests.lab.kubernetes import objects
from tests.lab.kubernetes.cluster import SLOWLY_S
from tests.lab.kubernetes.machine import KERNEL, Machine
from tests.lab.kubernetes.pods import MOMENT_S, fetch, is_closed, settle, soon, start
from tests.lab.kubernetes.test_everyday import PROBES, WEB, cluster_ips

from plait.lab.processes import spawn
from plait.lab.waiting import wait_until
from plait_kubernetes.objects import PARENT_MAC

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not KERNEL.exists(), reason="there is no User Mode Linux: run `make kubernetes`"),
]


@pytest.fixture(scope="module")
def machine(lab, cluster):
    host = lab.host("h2")
    cluster.plait("group", "create", "machines", "--ingress", "deny")
    cluster.plait("rule", "add", "machines", "--group", "plait-hosts", "--protocol", "tcp", "--port", "10250")
    machine = Machine(
        cluster, host, host.ask("plug", name="vm", network="pods", tap=True, groups=["machines"])
    )
    machine.boot()
    machine.join()
    machine.run("plait-kubernetes node --subports eth0")
    cluster.kubectl("wait", "--for=condition=Ready", f"--timeout={SLOWLY_S}s", f"node/{machine.name}")
    yield machine
    machine.switch_off()
    cluster.kubectl("delete", f"node/{machine.name}")
    host.ask("unplug", name="vm")
    cluster.first.until_it_works("plait", "group", "delete", "machines")


@contextmanager
def frames_on_tap(machine, pod):
    """Collect tcpdump's lines of a pod's frames, but for probes. It also decodes what is inside a tunnel."""
    file, lines = machine.folder / "tap.log", []
    command = "tcpdump", "-enlt", "--immediate-mode", "-i", machine.port["device"]
    journal = machine.cluster.lab.journal.path
    process = spawn(command, name="tcpdump", journal=journal, log=file, namespace=machine.host.namespace)
    wait_until(lambda: "listening on" in file.read_text(), "tcpdump listens")
    yield lines
    process.kill(signal.SIGTERM)
    own = "|".join(map(re.escape, pod.addresses))
    kubelet = re.escape(machine.addresses[0])
    probe = rf" {kubelet}\.\d+ > ({own})\.8080: | ({own})\.8080 > {kubelet}\."
    others = (each for each in file.read_text().splitlines() if not re.search(probe, each))
    lines += (each for each in others if re.search(rf" ({own})\.\d+[ :]", each))


def labels(cluster, machine):
    return cluster.get(f"node/{machine.name}")["metadata"]["labels"]


def test_a_machine_reaches_a_service_and_is_named_in_a_policy(lab, cluster, machine, namespace):
    place, group = namespace(), {"namespaceSelector": {"matchLabels": {"plait/group": "machines"}}}
    _, stranger = start(
        cluster,
        objects.pod(f"{place}/web", "h1", labels=WEB),
        objects.pod(f"{place}/stranger", "h2"),
        objects.service(f"{place}/web", WEB),
    )
    addresses = cluster_ips(cluster, place)
    assert [soon(stranger.netns, each, 80) for each in addresses] == ["web", "web"]
    cluster.kubectl("apply", objects=[objects.policy(f"{place}/web", WEB, ingress=[])])
    settle(cluster)
    assert [machine.fetch(each, 80, patience_s=MOMENT_S) for each in addresses] == [None, None]
    cluster.kubectl("apply", objects=[objects.policy(f"{place}/web", WEB, ingress=[{"from": [group]}])])
    settle(cluster)
    assert [machine.fetch(each, 80) for each in addresses] == ["web", "web"]
    assert all(is_closed(stranger.netns, each, 80) for each in addresses)


def test_pods_of_a_machine_get_subports_and_obey_policies(lab, cluster, machine, namespace):
    place = namespace()
    # As if the Node had been deleted, and the kubelet had registered it again.
    assert PARENT_MAC in labels(cluster, machine)
    cluster.kubectl("label", f"node/{machine.name}", f"{PARENT_MAC}-")
    probed = {"readinessProbe": PROBES["readinessProbe"] | {"periodSeconds": 5}}
    inner, beside, outer = start(
        cluster,
        objects.policy(f"{place}/closed", WEB, ingress=[], egress=[]),
        objects.pod(f"{place}/inner", machine.name, labels=WEB, container=probed),
        objects.pod(f"{place}/beside", machine.name, labels={"app": "beside"}),
        objects.pod(f"{place}/outer", "h1", labels={"app": "outer"}),
        objects.service(f"{place}/inner", WEB),
        objects.service(f"{place}/outer", {"app": "outer"}),
    )
    port = lab.frontend.run(lambda intent: intent.ports.get(inner.port))
    assert port.parent == machine.port["id"]
    in_inner, in_beside = machine.inside(inner), machine.inside(beside)

    def fetched(inside, addresses, number=8080, **options):
        return {machine.fetch(each, number, inside=inside, **options) for each in addresses}

    # The pod is ready, so its kubelet's probe has passed the policy.
    assert fetched("", inner.addresses) == {"inner"}
    assert fetched(in_beside, inner.addresses, patience_s=MOMENT_S) == {None}
    assert fetched(in_inner, beside.addresses, patience_s=MOMENT_S) == {None}
    assert all(is_closed(outer.netns, each) for each in inner.addresses)

    earlier = machine.host.agent_log.read_text()
    admitted = [{"from": [objects.pods_with(app="beside")]}]
    cluster.kubectl("apply", objects=[objects.policy(f"{place}/closed", WEB, ingress=admitted)])
    settle(cluster)
    assert fetched(in_beside, inner.addresses) == {"inner"}
    assert all(is_closed(outer.netns, each) for each in inner.addresses)

    cluster.kubectl("delete", "-n", place, "networkpolicy/closed")
    settle(cluster)
    assert "port error" not in machine.host.agent_log.read_text().removeprefix(earlier)
    with frames_on_tap(machine, inner) as frames:
        assert fetched(in_inner, outer.addresses) == {"outer"}
        assert fetched(in_inner, cluster_ips(cluster, place, "outer"), 80) == {"outer"}
        assert {fetch(outer.netns, each) for each in inner.addresses} == {"inner"}
        assert {soon(outer.netns, each, 80) for each in cluster_ips(cluster, place, "inner")} == {"inner"}
    # The pod's own TCP segment follows the tag at once.
    tagged = rf"\S+ > \S+ ethertype 802.1Q .*?: vlan {port.vlan}, p 0, ethertype (IPv.) \S+ \S+ > \S+ Flags"
    assert {found[1] if (found := re.match(tagged, each)) else each for each in frames} == {"IPv4", "IPv6"}
    assert fetched(in_inner, cluster_ips(cluster, place, "inner"), 80) == {"inner"}
    for address, header_bytes in zip(outer.addresses, (28, 48), strict=True):
        machine.run(
            f"{in_inner} ping -c 1 -w 20 -M do -s {machine.port['mtu_bytes'] - header_bytes} {address}"
        )

    assert cluster.kubectl("exec", "-n", place, "inner", "--", "wget", "-qO-", "http://outer/") == "outer\n"
    for server in cluster_ips(cluster, "kube-system", "kube-dns"):
        name = f"outer.{place}.svc.cluster.local"
        answers = machine.run(f"{in_inner} dig +short @{server} {name} A {name} AAAA")
        assert answers.split() == cluster_ips(cluster, place, "outer")
    assert "all is well" in cluster.plait("status").lower()

    cluster.kubectl("delete", "-n", place, "pod/inner", "pod/beside")
    wait_until(
        lambda: not any(each.parent for each in lab.frontend.run(lambda intent: intent.ports.list())),
        "no subport is left",
    )
    wait_until(lambda: not machine.run("ip netns list"), "no pod is left", timeout_s=SLOWLY_S, every_s=1)
    machine.run("plait-kubernetes node --undo")
    assert PARENT_MAC not in labels(cluster, machine)
