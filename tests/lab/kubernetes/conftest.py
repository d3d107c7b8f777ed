"""Two rented servers with a real Kubernetes, whose network is set up as docs/how-to/kubernetes.md says."""

import shutil
from itertools import count

import pytest
from tests.lab.conftest import lab_name
from tests.lab.kubernetes import objects
from tests.lab.kubernetes.cluster import CLUSTER_DNS, PODS, SLOWLY_S, Cluster, missing
from tests.lab.kubernetes.pods import start
from tests.support.daemons.libvirt import blocks

from plait.intent import audit
from plait.lab.lab import Lab
from plait.lab.waiting import WaitedInVain, wait_until

_numbers = count(1)


@pytest.fixture(scope="package")
def lab():
    if reason := missing():
        pytest.skip(reason)
    with Lab.up(lab_name(), hosts=2, provider=True, store="etcd") as lab:
        lab.start_agents(**Cluster.AGENT_OPTIONS)
        yield lab


@pytest.fixture(scope="package")
def underlay():
    """Not judged in this lab."""


@pytest.fixture(scope="package")
def cluster(lab):
    cluster = Cluster(lab)
    cluster.start()
    for host in lab.hosts.values():  # The route of a provider's private network.
        host.run("ip", "route", "add", "10.0.0.0/8", *host.run("ip", "route", "show", "default").split()[1:5])
    cluster.first.run("plait-kubernetes", "node", "--pods", ",".join(PODS))
    cluster.nodes["h2"].run("plait-kubernetes", "node")
    cluster.first.run("sh", "-c", "plait-kubernetes manifests | kubectl apply -f -")
    cluster.kubectl(
        "rollout", "status", "-n", "kube-system", "deploy/plait-kubernetes", f"--timeout={SLOWLY_S}s"
    )
    _start_dns(cluster)
    return cluster


@pytest.fixture
def namespace(lab, cluster):
    """Makes namespaces. After the test they are deleted, and then nothing is left of them in Plait."""
    before, made = _names(lab), []

    def make(**labels):
        made.append(f"n{next(_numbers)}")
        cluster.kubectl("apply", objects=[objects.namespace(made[-1], **labels)])
        cluster.first.until_it_works("kubectl", "get", "-n", made[-1], "serviceaccount/default")
        return made[-1]

    yield make
    cluster.kubectl("delete", "namespace", "--ignore-not-found", *made)
    try:
        wait_until(lambda: _names(lab) == before, "nothing is left", timeout_s=60, every_s=0.5)
    except WaitedInVain:
        assert _names(lab) == before
    wait_until(lambda: not lab.differences(), "all flows equal a fresh compile")
    assert lab.frontend.run(lambda intent: audit(intent.store)) == []


def _names(lab):
    async def read(intent):
        parts = intent.ports, intent.groups, intent.address_groups, intent.services, intent.published
        return {each.name for part in parts for each in await part.list()} - {"plait-closed"}

    return lab.frontend.run(read)


def _start_dns(cluster):
    """Start CoreDNS as kubeadm lays it out: a pod that watches the API server by its ClusterIP."""
    account = {"kind": "ServiceAccount", "name": "coredns", "namespace": "kube-system"}
    cluster.kubectl("create", "serviceaccount", "-n", "kube-system", account["name"])
    cluster.kubectl(
        "create",
        "clusterrolebinding",
        "coredns",
        "--clusterrole=view",
        "--serviceaccount=kube-system:coredns",
    )
    labels = {"k8s-app": "kube-dns"}
    zones = ".:53 {\nready\nkubernetes cluster.local\n}\n" + blocks("mixed.md", "corefile")[0]
    script = f"echo '{zones}' >Corefile; exec /coredns"
    container = {
        "command": ["sh", "-c", script],
        "volumeMounts": [{"name": "program", "mountPath": "/coredns"}],
        "readinessProbe": {"httpGet": {"port": 8181, "path": "/ready"}, "periodSeconds": 2},
    }
    ports = {"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53}
    start(
        cluster,
        objects.service("kube-system/kube-dns", labels, *ports, clusterIP=CLUSTER_DNS),
        objects.pod(
            "kube-system/coredns", "h2", labels=labels, container=container, dnsPolicy="Default",
            serviceAccountName=account["name"], automountServiceAccountToken=True,
            volumes=[{"name": "program", "hostPath": {"path": shutil.which("coredns")}}],
        ),
    )  # fmt: skip
