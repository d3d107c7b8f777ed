"""The controller, an agent, the API server and the store fail in turn; kube-proxy runs beside Plait."""

import asyncio
import os
import signal
import socket
import threading
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest
from tests.lab.kubernetes import objects
from tests.lab.kubernetes.cluster import PODS, SLOWLY_S
from tests.lab.kubernetes.pods import fetch, is_closed, settle, soon, start

from plait.lab import netns
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.runtime.tasks import closed_after, until_one_ends
from plait.store import keys
from plait_kubernetes.api import Api, ApiFailed, Watches
from plait_kubernetes.network import reporter
from plait_kubernetes.objects import KINDS, NetworkPolicy

pytestmark = pytest.mark.slow

WEB, CLIENT = {"app": "web"}, {"app": "client"}


def controllers(cluster):
    return [pid for node in cluster.nodes.values() for pid in node.pids("controller")]


def leader(lab):
    """Return the revision of the leader's claim; None without one."""
    key = keys.elected(reporter("default"))
    found = lab.frontend.run(lambda intent: intent.store.get([key])).items.get(key)
    return found and found.revision


def kill_api_server(cluster):
    (pid,) = cluster.first.pids("kube-apiserver")
    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: not cluster.first.pids("kube-apiserver"), "the API server has ended")


@contextmanager
def knocking(source, target):
    """Send datagrams that are never to arrive, in both IP versions, during the block."""
    is_over, sent = threading.Event(), []
    sink = netns.inside(target.netns, partial(socket.socket, socket.AF_INET6, socket.SOCK_DGRAM))
    sender = netns.inside(source.netns, partial(socket.socket, socket.AF_INET6, socket.SOCK_DGRAM))

    def knock():
        while not is_over.wait(0.02):
            addresses = f"::ffff:{target.addresses[0]}", target.addresses[1]
            sent.extend(sender.sendto(b"?", (each, 7000)) for each in addresses)

    with sink, sender:
        sink.bind(("::", 7000))
        thread = threading.Thread(target=knock)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()
        assert len(sent) > 100
        with pytest.raises(BlockingIOError):
            sink.recvfrom(1, socket.MSG_DONTWAIT)


def test_no_connection_is_lost_and_nothing_opens_while_each_part_fails(lab, cluster, namespace):
    place, h2 = namespace(), cluster.nodes["h2"]
    peers = [objects.pods_with(**CLIENT), {"ipBlock": {"cidr": "198.51.100.0/24"}}]
    ports = [{"name": f"p{each}", "port": each, "nodePort": 25000 + each} for each in (5002, 5003)]
    client, visitor, web = start(
        cluster,
        objects.pod(f"{place}/client", "h2", labels=CLIENT),
        objects.pod(f"{place}/visitor", "h2"),
        objects.pod(f"{place}/web", "h1", labels=WEB),
        objects.service(f"{place}/web", WEB, *ports, type="NodePort"),
        objects.policy(f"{place}/web", WEB, ingress=[{"from": peers}]),
    )
    cluster_ip, inside = cluster.get("-n", place, "service/web")["spec"]["clusterIP"], web.addresses[0]

    async def is_served(intent):
        state = await intent.services.state(f"web.{place}.svc")
        return any(not each.backend.is_draining for each in state.backends)

    wait_until(lambda: lab.frontend.run(is_served), "the Service has a ready backend")
    settle(cluster)
    with ExitStack() as stack:
        stack.enter_context(knocking(visitor, web))
        slow = {"chunk_bytes": 100, "interval_s": 0.05, "connect_timeout_s": 20}
        streams = [
            TcpStream(client.netns, web.netns, web.addresses[1], **slow),
            TcpStream(client.netns, web.netns, cluster_ip, port=5002, behind=(inside, 5002), **slow),
            TcpStream(
                lab.provider.far, web.netns, h2.host.address, port=30003, behind=(inside, 5003), **slow
            ),
        ]
        reports = []
        for each in streams:
            stack.callback(lambda stream: reports.append(stream.stop()), each.start())

        def replace_pod(old, new):
            cluster.kubectl("delete", "-n", place, "--ignore-not-found", "--wait=false", f"pod/{old}")
            wanted = objects.pod(f"{place}/{new}", "h2", labels=CLIENT)
            cluster.kubectl("create", objects=[wanted])
            return wanted

        def starts(wanted):
            (pod,) = start(cluster, wanted)
            assert fetch(pod.netns, inside) == "web"

        # All controllers hang: a new pod waits, and `plait status` says why.
        hanging = controllers(cluster)
        assert len(hanging) == 2
        for pid in hanging:
            os.kill(pid, signal.SIGSTOP)
        wanted = replace_pod("none", "first")
        wait_until(lambda: leader(lab) is None, "the claim has expired", every_s=0.2)
        assert "no controller reaches" in cluster.plait("status", status=3)
        assert cluster.get("-n", place, "pod/first")["status"]["phase"] == "Pending"
        # One returns, and may believe that it still leads. The kubelet replaces the other.
        os.kill(hanging[0], signal.SIGKILL)
        os.kill(hanging[1], signal.SIGCONT)
        starts(wanted)

        # Both are killed, and a policy changes meanwhile.
        wait_until(lambda: len(controllers(cluster)) == 2, "two controllers run", timeout_s=SLOWLY_S)
        before = leader(lab)
        for pid in controllers(cluster):
            os.kill(pid, signal.SIGKILL)
        cluster.kubectl(
            "apply", objects=[objects.policy(f"{place}/web", WEB, ingress=[{"from": peers[::-1]}])]
        )
        starts(replace_pod("first", "second"))
        assert leader(lab) > before

        for node in cluster.nodes.values():
            node.host.kill_agent()
            wanted = replace_pod("second" if node is cluster.first else "on-h1", f"on-{node.name}")
            node.start_agent()
            lab.wait_ready(node.name, timeout_s=60)
            starts(wanted)

        kill_api_server(cluster)
        wait_until(lambda: leader(lab) is None, "the leader has resigned", timeout_s=30, every_s=0.2)
        cluster.start_api_server()
        starts(replace_pod("on-h2", "third"))

        lab.storage.stop()
        wanted = replace_pod("third", "fourth")
        wait_until(
            lambda: "FailedCreatePodSandBox" in cluster.kubectl("events", "-n", place, "--for=pod/fourth"),
            "it waits",
            timeout_s=90,
            every_s=1,
        )
        lab.storage.start()
        starts(wanted)
    assert [each.whole for each in reports] == [True] * 3, reports
    print(f"the longest stall of a stream: {max(each.worst_stall_s for each in reports):.1f} s")
    cluster.first.until_it_works("plait", "status")


def test_an_expired_watch_loses_no_deletion(cluster, namespace, tmp_path):
    policy = objects.policy(f"{namespace()}/gone", {}, ingress=[])
    cluster.kubectl("create", objects=[policy])
    (kubeconfig := tmp_path / "config").write_text(cluster.kubeconfig("admin"))
    reasons = []

    def delete_and_forget():
        cluster.kubectl("delete", objects=[policy])
        # The API server has no history from before its start.
        kill_api_server(cluster)
        cluster.start_api_server()

    class LateApi(Api):
        async def watch(self, kind, version, take):
            if kind is not NetworkPolicy:
                await asyncio.Event().wait()
            if not reasons:
                await asyncio.to_thread(delete_and_forget)
            try:
                await super().watch(kind, version, take)
            except ApiFailed as error:
                reasons.append(str(error))
                raise

    async def follow():
        wake, seen = asyncio.Event(), []

        async def until_gone():
            while seen[-1:] != [0]:
                await wake.wait()
                wake.clear()
                if (found := watches.cluster()) is not None:
                    seen.append(len(found.networkpolicies))

        async with closed_after(LateApi(kubeconfig)) as api, asyncio.timeout(SLOWLY_S):
            watches = Watches(api, wake)
            others = [
                asyncio.create_task(watches.follow(each)) for each in KINDS if each is not NetworkPolicy
            ]
            await api.probe()
            await until_one_ends(until_gone(), watches.follow(NetworkPolicy))
            for each in others:
                each.cancel()
        return seen

    seen = netns.inside(cluster.first.host.namespace, lambda: asyncio.run(follow()))
    assert (seen[0], seen[-1]) == (1, 0)
    assert "too old resource version" in reasons[0]


def test_services_and_policies_work_beside_kube_proxy(lab, cluster, namespace):
    """kubeadm installs it unless it is told not to."""
    place = namespace()
    port = {"port": 80, "targetPort": "http", "nodePort": 30082}
    client, web = start(
        cluster,
        objects.pod(f"{place}/client", "h2"),
        objects.pod(f"{place}/web", "h1", labels=WEB),
        objects.service(f"{place}/web", WEB, port, type="NodePort"),
    )
    addresses = cluster.get("-n", place, "service/web")["spec"]["clusterIPs"]
    # With limits of 0, it leaves the machine's connection tracker alone.
    options = (
        "--kubeconfig=/etc/kubernetes/admin.conf",
        f"--cluster-cidr={','.join(PODS)}",
        "--oom-score-adj=0",
    )
    limits = "--conntrack-max-per-core=0", "--conntrack-min=0", "--healthz-bind-address=127.0.0.1:10256"
    try:
        for node in cluster.nodes.values():
            node.daemon("kube-proxy", *options, *limits)
        for node in cluster.nodes.values():
            wait_until(
                lambda node=node: "30082" in node.run("iptables-save", "-t", "nat"),
                "it has rules",
                timeout_s=60,
            )
        for address in addresses:
            assert soon(client.netns, address, 80) == soon(lab.host("h2").namespace, address, 80) == "web"
        for address in (each for node in cluster.nodes.values() for each in node.addresses):
            assert soon(lab.provider.far, address, 30082) == "web"
        cluster.kubectl("create", objects=[objects.policy(f"{place}/closed", WEB, ingress=[])])
        settle(cluster)
        for address in (each for node in cluster.nodes.values() for each in node.addresses):
            assert is_closed(lab.provider.far, address, 30082)
        assert is_closed(client.netns, web.addresses[0])
    finally:
        for node in cluster.nodes.values():
            for pid in node.pids("kube-proxy"):
                os.kill(pid, signal.SIGKILL)
            node.works("kube-proxy", "--cleanup", "--oom-score-adj=0", *limits)
