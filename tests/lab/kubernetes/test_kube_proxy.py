"""Services while they change, and as add-ons use them. kube-proxy is the judge: it passes each test, too.

An assertion that depends on `is_plait` is a row in the guide's table of differences.
"""

import errno
import json
import socket
from contextlib import ExitStack, suppress
from functools import partial
from http.client import HTTPConnection
from itertools import count

import pytest
from tests.lab.conftest import lab_name
from tests.lab.host_uplink.conftest import soon
from tests.lab.host_uplink.servers import ask, is_silent, serving
from tests.lab.kubernetes import objects
from tests.lab.kubernetes.cluster import missing
from tests.lab.kubernetes.pods import PATIENCE_S, listen, start
from tests.lab.kubernetes.reference import ReferenceCluster

from plait.lab import netns
from plait.lab.answering import family_of
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

NAMES, STREAM = 7000, 7001
BALANCER = "192.0.2.80", "2001:db8:80::80"
NODES = {"blue": "h1", "green": "h2", "red": "h2", "client": "h2"}
_numbers = count(1)


class Stage:
    """Pods that answer with their names, and Services that select them by the label with their own name."""

    def __init__(self, cluster):
        self.cluster, self.lab, self.far = cluster, cluster.lab, cluster.lab.provider.far
        self.is_plait = not isinstance(cluster, ReferenceCluster)
        probe = {"httpGet": {"port": "http"}, "periodSeconds": 1, "timeoutSeconds": 10, "failureThreshold": 1}
        wanted = (
            objects.pod(f"default/{name}", node, labels={"pod": name}, container={"readinessProbe": probe})
            for name, node in NODES.items()
        )
        self.pods = dict(zip(NODES, start(cluster, *wanted), strict=True))
        self.client = self.pods["client"].netns

    def create(self, *pods, **spec):
        """Create the Service that the other methods mean."""
        self.name = f"web-{next(_numbers)}"
        ports = (
            {"name": "names", "port": 80, "targetPort": NAMES},
            {"name": "udp", "port": 53, "targetPort": NAMES, "protocol": "UDP"},
            {"name": "stream", "port": STREAM},
        )
        self.select(*pods)
        service = objects.service(
            f"default/{self.name}", {self.name: "yes"}, *ports, type="LoadBalancer", **spec
        )
        self.cluster.kubectl("create", objects=[service])
        self.patch(
            "--subresource=status", status={"loadBalancer": {"ingress": [{"ip": each} for each in BALANCER]}}
        )
        self.spec = self.cluster.get("service", self.name)["spec"]
        self.route_to("h2")

    def select(self, *pods, value="yes"):
        if pods:
            self.cluster.kubectl("label", "--overwrite", "pods", *pods, f"{self.name}={value}")

    def patch(self, *options, **change):
        self.cluster.kubectl(
            "patch", "service", self.name, *options, "--type=merge", "-p", json.dumps(change)
        )

    def route_to(self, node):
        hops = zip(BALANCER, self.cluster.nodes[node].addresses, strict=True)
        netns.ip_batch(
            [f"route replace {to} via {hop}" for to, hop in hops], namespace=self.lab.settings.fabric
        )

    def paths(self, port):
        """Return the client, address and port of each way to a port: ClusterIP, NodePort and LoadBalancer."""
        node_port = next(each["nodePort"] for each in self.spec["ports"] if each["port"] == port)
        return [
            *((self.client, each, port) for each in self.spec["clusterIPs"]),
            *((self.far, each, node_port) for each in self.cluster.nodes["h2"].addresses),
            *((self.far, each, port) for each in BALANCER),
        ]

    def wait_for(self, *names):
        """Return when new connections reach exactly these pods, on every path."""
        for path in self.paths(80):
            until(
                lambda path=path: {answering(*path) for _ in range(12)} == (set(names) or {None}),
                f"{names} at {path}",
            )

    def health(self, node):
        """Return the status, the count and the weight of the node's health check; None if it is closed."""

        def work():
            connection = HTTPConnection(
                self.lab.host(node).address, self.spec["healthCheckNodePort"], PATIENCE_S
            )
            with suppress(ConnectionError), ExitStack() as stack:
                stack.callback(connection.close)
                connection.request("GET", "/healthz")
                answer = connection.getresponse()
                weight = int(answer.headers["X-Load-Balancing-Endpoint-Weight"])
                return answer.status, json.load(answer)["localEndpoints"], weight

        return netns.inside(self.far, work)


def until(condition, what):
    wait_until(condition, what, timeout_s=60, every_s=0.3)


def answering(*path):
    return (seen := ask(*path, patience_s=0.3)) and seen.server


def connected(namespace, address, port, kind=socket.SOCK_STREAM, *, source=""):
    made = netns.inside(namespace, lambda: socket.socket(family_of(address), kind))
    made.settimeout(PATIENCE_S)
    made.bind((source, 0))
    made.connect((address, port))
    return made


@pytest.fixture(scope="module", params=["judge", "ours"])
def shared_stage(request):
    if reason := missing():
        pytest.skip(reason)
    with ExitStack() as stack:
        if request.param == "ours":
            cluster = request.getfixturevalue("cluster")
            cluster.lab.provider.allow(BALANCER)
        else:
            cluster = ReferenceCluster(stack.enter_context(Lab.up(lab_name(), hosts=2, provider=True)))
            cluster.lab.provider.remove_filter()
            cluster.start()
        stage = Stage(cluster)
        stack.callback(cluster.kubectl, "delete", "pods", *NODES)
        for name, pod in stage.pods.items():
            stack.enter_context(serving(pod.netns, name, NAMES))
        yield stage


@pytest.fixture
def stage(shared_stage):
    yield shared_stage
    shared_stage.cluster.kubectl("delete", "services", "--field-selector=metadata.name!=kubernetes")


def test_open_connections_outlast_a_new_selector_and_the_last_endpoint(stage):
    stage.create("blue")
    pairs = []

    def open_to(pod):
        stage.wait_for(pod)
        with listen(stage.pods[pod].netns, STREAM) as server:
            server.settimeout(PATIENCE_S)
            for path in stage.paths(STREAM):
                pairs.append((stack.enter_context(connected(*path)), stack.enter_context(server.accept()[0])))
                pairs[-1][1].settimeout(PATIENCE_S)

    def all_go_on():
        for sender, receiver in (*map(reversed, pairs), *pairs):
            sender.sendall(b"?")
            assert receiver.recv(1) == b"?"

    with ExitStack() as stack:
        open_to("blue")
        stage.select("green", value="next")
        stage.patch(spec={"selector": {stage.name: "next"}})
        open_to("green")
        all_go_on()
        stage.select("green", value="no")
        stage.wait_for()
        all_go_on()


def test_a_udp_socket_moves_when_its_pod_is_unready_or_leaves(stage):
    def answered_by(client):
        with suppress(OSError):
            client.settimeout(0.3)
            client.send(b"?")
            return client.recv(100).split()[0].decode()

    def all_reach(pod):
        for client in clients:
            until(lambda client=client: answered_by(client) == pod, f"{pod} answers {client}")

    stage.create("blue")
    stage.wait_for("blue")
    with ExitStack() as stack:
        clients = [stack.enter_context(connected(*each, socket.SOCK_DGRAM)) for each in stage.paths(53)]
        all_reach("blue")
        stage.select("green")
        stage.wait_for("blue", "green")
        all_reach("blue")
        stage.cluster.kubectl("exec", "blue", "--", "sh", "-c", "busybox rm /index.html")
        try:
            all_reach("green")
        finally:
            stage.cluster.kubectl("exec", "blue", "--", "sh", "-c", "hostname >/index.html")
        stage.select("green", value="no")
        all_reach("blue")


def test_clients_with_affinity_keep_their_pod_when_another_one_comes(stage):
    sources = [f"198.51.100.{each}" for each in range(100, 250)]
    netns.ip_batch([f"address replace {each}/24 dev eth0" for each in sources], namespace=stage.far)

    def pod_of(source):
        with connected(stage.far, BALANCER[0], 80, source=source) as client:
            return client.recv(100).split()[0].decode()

    def add(pod):
        stage.select(pod)
        until(lambda: pod_of(sources.pop()) == pod, f"a new client reaches {pod}")

    stage.create("blue", sessionAffinity="ClientIP")
    stage.wait_for("blue")
    add("green")
    before = {each: pod_of(each) for each in sources[:30]}
    assert set(before.values()) == {"blue", "green"}
    add("red")
    assert {each: pod_of(each) for each in before} == before
    assert {ask(*path).server for path in stage.paths(80)} == {"blue"}


def test_a_load_balancers_address_is_served_for_its_source_ranges(stage):
    stage.create("blue")
    for node in stage.cluster.nodes:
        stage.route_to(node)
        for address, far in zip(BALANCER, (FAR_V4, FAR_V6), strict=True):
            assert (soon(stage.far, address, 80).client == far) == stage.is_plait
            for client in (stage.client, stage.pods["blue"].netns, stage.lab.host(node).namespace):
                assert soon(client, address, 80).server == "blue"
    with serving(stage.lab.host("h2").namespace, "h2", 80):
        assert ask(stage.far, stage.lab.host("h2").address, 80).server == "h2"

    stage.patch(spec={"loadBalancerSourceRanges": ["203.0.113.0/24", f"{FAR_V6}/128"]})
    until(lambda: is_silent(stage.far, BALANCER[0], 80), "other clients are shut out")
    assert soon(stage.far, BALANCER[1], 80).server == "blue"
    assert is_silent(stage.far, BALANCER[0], 80)
    if stage.is_plait:
        why = partial(stage.cluster.plait, "why", "--from-outside")
        assert "admits only" in why(FAR_V4, f"{BALANCER[0]}:80", status=1)
        assert "blue.default" in why(FAR_V6, f"[{BALANCER[1]}]:80")
    stage.patch("--subresource=status", status={"loadBalancer": {"ingress": None}})
    until(lambda: is_silent(stage.far, BALANCER[1], 80), "the address is gone")


def test_a_local_service_keeps_outside_clients_on_their_node_and_reports_its_pods(stage):
    stage.create("blue", "green", "red", externalTrafficPolicy="Local")
    until(lambda: (stage.health("h1"), stage.health("h2")) == ((200, 1, 1), (200, 2, 2)), "both have pods")
    stage.route_to("h1")
    for address, far in zip(BALANCER, (FAR_V4, FAR_V6), strict=True):
        assert {soon(stage.far, address, 80) for _ in range(20)} == {("blue", far)}
    stage.select("blue", value="no")
    until(lambda: stage.health("h1") == (503, 0, 0), "h1 has no pod")
    until(lambda: soon(stage.pods["blue"].netns, BALANCER[0], 80).server != "blue", "h1's pods reach others")
    until(lambda: is_silent(stage.far, BALANCER[0], 80) != stage.is_plait, "only Plait forwards to h2")
    stage.patch(spec={"externalTrafficPolicy": "Cluster"})
    until(lambda: stage.health("h1") is None, "the port is closed")


def test_pods_reach_a_link_local_address_of_their_own_node(stage):
    address, host = "169.254.20.10", stage.lab.host("h2")
    with ExitStack() as stack:
        host.run("ip", "address", "add", address, "dev", "lo")
        stack.callback(host.run, "ip", "address", "delete", f"{address}/32", "dev", "lo")
        stack.enter_context(serving(host.namespace, "h2", NAMES))
        assert soon(stage.client, address, NAMES).server == "h2"
        server = stack.enter_context(
            netns.inside(host.namespace, lambda: socket.socket(type=socket.SOCK_DGRAM))
        )
        server.bind((address, 53))
        server.settimeout(PATIENCE_S)
        client = stack.enter_context(connected(stage.client, address, 53, socket.SOCK_DGRAM))
        client.send(b"?")
        server.sendto(*server.recvfrom(1))
        assert client.recv(1) == b"?"
        if stage.is_plait:
            assert stage.cluster.plait("why", "client.default", address, "--port", "53").startswith("passes")
            stage.cluster.plait("why", "blue.default", address, "--port", "53", status=1)


def test_a_service_without_pods_refuses_and_is_no_problem(stage):
    def is_refused(client, address, port):
        with netns.inside(client, lambda: socket.socket(family_of(address))) as connection:
            # kube-proxy's ICMP error arrives during connect(2), so only that for a repeated SYN counts.
            connection.settimeout(1 if stage.is_plait else 4)
            return connection.connect_ex((address, port)) == errno.ECONNREFUSED

    stage.create()
    for path in stage.paths(80):
        until(lambda path=path: is_refused(*path), f"{path} refuses")
    if stage.is_plait:
        assert "all is well" in stage.cluster.plait("status").lower()
