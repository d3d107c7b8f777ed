"""The things that users of Kubernetes expect of its network, in both IP versions and without kube-proxy."""

import json
from ipaddress import ip_network

import pytest
import yaml
from tests.lab.kubernetes import objects
from tests.lab.kubernetes.pods import fetch, is_closed, listen, settle, soon, source_seen, start

from plait.intent.services.service_spec import MAX_PORTS
from plait.lab.engine import start_engines
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

WEB = {"app": "web"}
PROBES = {
    "readinessProbe": {"httpGet": {"port": "http"}, "periodSeconds": 1, "timeoutSeconds": 5},
    "livenessProbe": {"tcpSocket": {"port": "http"}, "periodSeconds": 1, "timeoutSeconds": 5},
}


def cluster_ips(cluster, place, name="web"):
    return cluster.get("-n", place, f"service/{name}")["spec"]["clusterIPs"]


def answers(namespace, address, port, wanted):
    """Fetch pages until exactly the wanted servers have answered."""
    seen = set()
    wait_until(lambda: seen.add(soon(namespace, address, port)) or seen >= wanted, f"{wanted} answer")
    assert seen == wanted


def test_pods_nodes_and_the_api_server_reach_each_other(lab, cluster, namespace):
    place = namespace()
    client, near, far = start(
        cluster,
        objects.pod(f"{place}/client", "h2"),
        objects.pod(f"{place}/near", "h2", container=PROBES),
        objects.pod(f"{place}/far", "h1", container=PROBES),
    )
    assert cluster.kubectl("exec", "-n", place, "client", "--", "hostname") == "client\n"
    assert cluster.kubectl("logs", "-n", place, "client") == "started\n"
    for source in (client.netns, *(each.namespace for each in lab.hosts.values())):
        for pod in (near, far):
            assert [fetch(source, each) for each in pod.addresses] == [pod.name.partition("/")[2]] * 2
    # The API server calls webhooks in the same way.
    assert cluster.kubectl("get", f"--raw=/api/v1/namespaces/{place}/pods/near:8080/proxy/") == "near\n"
    for source in (client.netns, far.netns, *(each.namespace for each in lab.hosts.values())):
        for address, port in ((cluster.first.host.address, 6443), ("10.96.0.1", 443)):
            assert "HTTPS server" in fetch(source, address, port)
    with listen(lab.provider.far, 80) as outside:
        seen = [source_seen(client.netns, each, 80, outside) for each in (FAR_V4, FAR_V6)]
    assert tuple(seen) == cluster.nodes["h2"].addresses
    assert lab.provider.forged_frames() == 0
    assert "all is well" in cluster.plait("status").lower()


def test_services_answer_at_cluster_ips_node_ports_and_names(lab, cluster, namespace):
    place = namespace()
    ports = (
        {"name": "http", "port": 80, "targetPort": "http", "nodePort": 30080},
        {"name": "raw", "port": 9000, "nodePort": 30090},
    )
    client, first, _ = start(
        cluster,
        objects.pod(f"{place}/client", "h2"),
        objects.pod(f"{place}/web-1", "h1", labels=WEB | {"first": "yes"}),
        # As during a rollout, the named port has another number here.
        objects.pod(f"{place}/web-2", "h2", labels=WEB, port=8081),
        objects.service(f"{place}/web", WEB, ports[0], type="NodePort"),
        objects.service(f"{place}/first", {"first": "yes"}, ports[1], type="NodePort"),
        objects.service(f"{place}/local", WEB, internalTrafficPolicy="Local"),
        objects.service(f"{place}/headless", {"first": "yes"}, {"port": 8080}, clusterIP="None"),
    )
    for address in cluster_ips(cluster, place):
        for source in (client.netns, first.netns, lab.host("h1").namespace):
            answers(source, address, 80, {"web-1", "web-2"})
    for address in cluster_ips(cluster, place, "local"):
        assert {soon(client.netns, address, 80) for _ in range(20)} == {"web-2"}
    for address in (each for node in cluster.nodes.values() for each in node.addresses):
        for source in (lab.provider.far, lab.host("h2").namespace, client.netns):
            answers(source, address, 30080, {"web-1", "web-2"})
    with listen(first.netns, 9000) as server:
        seen = [
            source_seen(client.netns, each, 9000, server) for each in cluster_ips(cluster, place, "first")
        ]
        seen += [source_seen(lab.provider.far, each, 30090, server) for each in cluster.nodes["h2"].addresses]
    assert seen == [*client.addresses, FAR_V4, FAR_V6], "backends see their clients"
    for url in ("web", f"web.{place}.svc.cluster.local", f"headless.{place}.svc.cluster.local:8080"):
        assert cluster.kubectl(
            "exec", "-n", place, "client", "--", "wget", "-qO-", f"http://{url}/"
        ).startswith("web-")


def test_a_policy_closes_pods_to_all_but_their_own_node_and_plait_names_it(lab, cluster, namespace):
    place = namespace()
    client, visitor, web = start(
        cluster,
        objects.pod(f"{place}/client", "h2", labels={"app": "client"}),
        objects.pod(f"{place}/visitor", "h2"),
        objects.pod(f"{place}/web", "h1", labels=WEB, container=PROBES),
        objects.policy(f"{place}/from-client", WEB, ingress=[{"from": [objects.pods_with(app="client")]}]),
    )
    for address in web.addresses:
        assert fetch(client.netns, address) == fetch(lab.host("h1").namespace, address) == "web"
        assert is_closed(visitor.netns, address)
        assert is_closed(lab.host("h2").namespace, address)
    (status,) = cluster.get("-n", place, "pod/web")["status"]["containerStatuses"]
    assert (status["ready"], status["restartCount"]) == (True, 0)

    group = f"k8s.{place}.from-client"
    assert group in cluster.plait("why", client.port, web.port, "--port", "8080")
    denial = cluster.plait("why", visitor.port, web.port, "--port", "8080", status=1)
    assert group in denial
    assert f"an ingress rule in a NetworkPolicy of pod {web.name} allows it" in denial
    who = cluster.plait("who", web.port)
    assert client.port in who
    assert visitor.port not in who
    knock = f"kubectl exec -n {place} visitor -- sh -c 'while :; do nc -w 1 {web.addresses[0]} 8080; done'"
    observed = cluster.first.run(
        "sh", "-c", f"timeout 9 {knock} & plait observe --to {web.port} --verdict drop --for 8s"
    )
    assert all(each in observed for each in (visitor.port, web.port)), observed


def test_an_ip_block_admits_the_nodes_that_it_covers(lab, cluster, namespace):
    place = namespace()
    blocks = [{"ipBlock": {"cidr": str(ip_network(each))}} for each in cluster.first.addresses]
    visitor, webhook, other = start(
        cluster,
        objects.pod(f"{place}/visitor", "h2"),
        objects.pod(f"{place}/webhook", "h2", labels=WEB),
        objects.pod(f"{place}/other", "h1", labels=WEB),
        objects.policy(f"{place}/api-server", WEB, ingress=[{"from": blocks}]),
    )
    assert cluster.kubectl("get", f"--raw=/api/v1/namespaces/{place}/pods/webhook:8080/proxy/") == "webhook\n"
    for admitted, closed in zip(webhook.addresses, other.addresses, strict=True):
        assert fetch(lab.host("h1").namespace, admitted) == "webhook"
        assert is_closed(visitor.netns, admitted)
        assert is_closed(other.netns, admitted)
        assert is_closed(lab.host("h2").namespace, closed)


def test_a_docker_container_reaches_a_service_and_is_named_in_a_policy(lab, cluster, namespace):
    place, engine = namespace(), start_engines([lab.host("h2")])["h2"]
    billing = {"namespaceSelector": {"matchLabels": {"plait/group": "billing"}}}
    cluster.plait("group", "create", "billing", "--ingress", "deny")
    cluster.plait("rule", "add", "billing", "--group", f"k8s.{place}", "--protocol", "tcp", "--port", "80")
    web, stranger = start(
        cluster,
        objects.pod(f"{place}/web", "h1", labels=WEB),
        objects.pod(f"{namespace()}/stranger", "h1"),
        objects.service(f"{place}/web", WEB),
        objects.policy(f"{place}/billing", WEB, ingress=[{"from": [billing]}]),
    )
    engine.docker(
        "network", "create", "-d", "plait", "--ipam-driver", "plait", "-o", "plait.network=pods", "pods"
    )
    try:
        engine.docker(
            "run",
            "-d",
            "--name",
            "bills",
            "--network",
            "pods",
            "-l",
            "plait.groups=billing",
            "lab",
            "httpd",
            "-f",
        )
        engine.docker("run", "-d", "--name", "other", "--network", "pods", "lab", "sleep", "600")
        address = cluster_ips(cluster, place)[0]
        assert engine.docker("exec", "bills", "wget", "-qO-", f"http://{address}/") == "web"
        assert engine.docker("exec", "bills", "wget", "-qO-", f"http://web.{place}.svc/") == "web"
        assert is_closed(engine.namespaces()["other"], address, 80)
        bills = lab.frontend.run(lambda intent: intent.ports.get("bills")).ips[0]
        assert soon(web.netns, bills, 80) == "it works"
        assert is_closed(stranger.netns, bills, 80)
    finally:
        engine.docker("rm", "-f", "bills", "other")
        engine.docker("network", "rm", "pods")
        engine.kill_dockerd()
        cluster.kubectl("delete", "-n", place, "networkpolicy/billing")
        cluster.first.until_it_works("plait", "group", "delete", "billing")


def test_a_further_range_of_services_is_served_and_leaves_no_route(lab, cluster, namespace):
    place, host = namespace(), lab.host("h2")
    more = {"kind": "ServiceCIDR", "metadata": {"name": "more"}, "spec": {"cidrs": ["10.43.0.0/16"]}}
    cluster.kubectl("apply", objects=[more | {"apiVersion": "networking.k8s.io/v1"}])
    cluster.kubectl("wait", "--for=condition=Ready", "servicecidr/more")
    service = objects.service(f"{place}/web", WEB, clusterIP="10.43.0.80")
    (web,) = start(cluster, objects.pod(f"{place}/web", "h1", labels=WEB), service)
    assert [soon(client, "10.43.0.80", 80) for client in (host.namespace, web.netns)] == ["web", "web"]
    cluster.kubectl("delete", objects=[service])
    cluster.kubectl("delete", "servicecidr/more")
    wait_until(lambda: "10.43." not in host.run("ip", "route"), "the node has lost the route", timeout_s=60)


def test_static_pods_host_ports_and_pods_of_the_host_network_work(lab, cluster, namespace):
    place, node = namespace(), cluster.nodes["h2"]
    published = {"ports": [{"containerPort": 8080, "hostPort": 8088}]}
    client, _ = start(
        cluster,
        objects.pod(f"{place}/client", "h1", container=published),
        objects.pod(f"{place}/agent", "h2", labels=WEB, port=8089, hostNetwork=True),
        objects.service(
            f"{place}/web", WEB, {"port": 80, "targetPort": "http", "nodePort": 30081}, type="NodePort"
        ),
    )
    assert fetch(lab.provider.far, cluster.first.host.address, 8088) == "client"
    for address in cluster_ips(cluster, place):
        assert soon(client.netns, address, 80) == "h2"
    for address in (each for node in cluster.nodes.values() for each in node.addresses):
        assert soon(lab.provider.far, address, 30081) == "h2"

    file = node.path("/etc/kubernetes/manifests/static.yaml")
    file.write_text(yaml.safe_dump(objects.pod(f"{place}/static", "h2")))
    try:
        cluster.first.until_it_works("kubectl", "wait", "-n", place, "--for=condition=Ready", "pod/static-h2")
        assert (
            fetch(client.netns, cluster.get("-n", place, "pod/static-h2")["status"]["podIP"]) == "static-h2"
        )
    finally:
        file.unlink()


def test_a_refusal_closes_and_is_an_event_and_a_problem(cluster, namespace):
    place = namespace()
    client, web = start(
        cluster, objects.pod(f"{place}/client", "h2"), objects.pod(f"{place}/web", "h1", labels=WEB)
    )
    # Kubernetes takes leading zeros, which other programs read as octal.
    odd = objects.policy(f"{place}/odd", WEB, ingress=[{}, {"from": [{"ipBlock": {"cidr": "010.0.0.0/8"}}]}])
    many = objects.service(
        f"{place}/many", WEB, *({"name": f"p{each}", "port": each} for each in range(1, MAX_PORTS + 2))
    )
    cluster.kubectl("apply", objects=[odd, many])

    def events():
        found = cluster.get("-n", place, "events", "--field-selector=reason=Refused")["items"]
        return {each["involvedObject"]["name"]: each["message"] for each in found}

    wait_until(lambda: events().keys() == {"odd", "many"}, "both have Events", every_s=0.5)
    assert "010.0.0.0/8" in events()["odd"]
    settle(cluster)
    assert is_closed(client.netns, web.addresses[0])
    problems = json.loads(cluster.plait("status", "-o", "json", status=3))["problems"]
    assert {each["name"] for each in problems} == {f"NetworkPolicy {place}/odd", f"Service {place}/many"}

    cluster.kubectl("delete", objects=[odd, many])
    assert soon(client.netns, web.addresses[0]) == "web"
    cluster.first.until_it_works("plait", "status")
