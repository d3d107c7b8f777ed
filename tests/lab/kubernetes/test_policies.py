"""NetworkPolicies with real connections: against a judge, and from a pod's first packet on."""

import os
import selectors
import socket
import time
from contextlib import ExitStack, suppress
from functools import partial

import pytest
from tests.lab.kubernetes import judge, objects
from tests.lab.kubernetes.cluster import SLOWLY_S
from tests.lab.kubernetes.pods import PATIENCE_S, listen, settle, start

from plait.lab import netns
from plait.lab.answering import family_of
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

SETS = int(os.environ.get("PLAIT_POLICY_SETS", "200"))
STARTS, AT_ONCE = 100, 10
_AFTER_THE_LAST_S = 0.3
"""The wait for connections that are not to open, after all others have."""


class Servers:
    """Servers of the judge's traffic in the namespaces of pods and of `far`."""

    def __init__(self, stack, namespaces):
        self.sockets = []
        for namespace in namespaces:
            echo = netns.inside(namespace, partial(socket.socket, socket.AF_INET6, socket.SOCK_DGRAM))
            echo.bind(("::", 80))
            self.sockets += map(stack.enter_context, (echo, listen(namespace, 80), listen(namespace, 81)))

    def opened(self, attempts, awaited):
        """Return the attempts that have opened: (source's namespace, address, protocol, port), once each."""
        opened = set()
        with selectors.DefaultSelector() as selector, ExitStack() as stack:
            for each in self.sockets:
                selector.register(each, selectors.EVENT_READ)
            for namespace in {each[0] for each in attempts}:
                own = [each for each in attempts if each[0] == namespace]
                for attempt, client in netns.inside(
                    namespace, lambda own=own: [(each, _begin(*each[1:])) for each in own]
                ):
                    event = selectors.EVENT_WRITE if attempt[2] == "TCP" else selectors.EVENT_READ
                    selector.register(stack.enter_context(client), event, attempt)
            until = time.monotonic() + PATIENCE_S
            while (left_s := until - time.monotonic()) > 0:
                if awaited <= opened:
                    until, awaited = min(until, time.monotonic() + _AFTER_THE_LAST_S), {None}
                    continue
                for key, _ in selector.select(left_s):
                    if key.data is None:
                        _serve(key.fileobj)
                        continue
                    selector.unregister(key.fileobj)
                    if not key.fileobj.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                        opened.add(key.data)
        return opened


def _begin(address, protocol, port):
    client = socket.socket(family_of(address), socket.SOCK_STREAM if protocol == "TCP" else socket.SOCK_DGRAM)
    client.setblocking(False)
    with suppress(BlockingIOError):
        client.connect((address, port))
    if protocol == "UDP":
        client.send(b"?")
    return client


def _serve(server):
    if server.type == socket.SOCK_DGRAM:
        server.sendto(*server.recvfrom(1))
    else:
        server.accept()[0].close()


@pytest.mark.parametrize("first", range(0, SETS, 50))
def test_random_policies_allow_exactly_what_the_judge_says(lab, cluster, namespace, tmp_path, first):
    seeds = range(first + 1, min(first + 50, SETS) + 1)
    world = judge.World([namespace() for _ in range(3)])
    for place in world.places:
        cluster.kubectl("label", "namespace", place, f"ns={place}")
    pods = {each.name: each for each in start(cluster, *world.pods)}
    addresses = {name: each.addresses for name, each in pods.items()} | {judge.FAR: (FAR_V4,)}
    attempts = {
        (source.netns, address, *traffic): (source.name, destination, *traffic)
        for source in pods.values()
        for destination in addresses.keys() - {source.name}
        for address in addresses[destination]
        for traffic in judge.TRAFFIC
    }
    allowed, denied, before = world.allowed(seeds, tmp_path), 0, []
    with ExitStack() as stack:
        servers = Servers(stack, [lab.provider.far, *(each.netns for each in pods.values())])
        for seed, connections in allowed.items():
            # Policies with the same name are changed, and the others are deleted.
            wanted = world.policies(seed)
            cluster.kubectl("apply", objects=wanted)
            if stale := [
                each for each in before if each["metadata"] not in [one["metadata"] for one in wanted]
            ]:
                cluster.kubectl("delete", "--wait=false", objects=stale)
            before = wanted
            settle(cluster)
            awaited = {attempt for attempt, connection in attempts.items() if connection in connections}
            opened = servers.opened(attempts, awaited)
            leaked, blocked = (
                sorted((*attempts[each], each[1]) for each in some)
                for some in (opened - awaited, awaited - opened)
            )
            assert (leaked, blocked) == ([], []), f"seed {seed}: {wanted}"
            denied += len(attempts) - len(awaited)
    print(f"{len(seeds)} sets: {len(seeds) * len(attempts)} connections, {denied} of them denied")
    assert 0.1 < denied / (len(seeds) * len(attempts)) < 0.9


def test_the_first_connection_of_an_init_container_obeys_its_policies(cluster, namespace):
    place = namespace()
    (server,) = start(
        cluster,
        objects.pod(f"{place}/server", "h1", labels={"app": "server"}),
        objects.service(f"{place}/server", {"app": "server"}),
        objects.policy(
            f"{place}/server", {"app": "server"}, ingress=[{"from": [objects.pods_with(invited="yes")]}]
        ),
        objects.policy(f"{place}/locked", {"locked": "yes"}, egress=[]),
        objects.policy(
            f"{place}/guests", {"locked": "no"}, egress=[{"to": [objects.pods_with(app="server")]}]
        ),
    )
    cluster_ip = cluster.get("-n", place, "service/server")["spec"]["clusterIP"]
    targets = [f"{server.addresses[0]} 8080", f"{server.addresses[1]} 8080", f"{cluster_ip} 80"]
    # The kernel counts a second SYN, which would hide a first one that was dropped.
    column = 'for (i = 1; i <= NF; i++) if ($i == "TCPSynRetrans") n = i'
    retries = f"busybox awk '/^TcpExt/ {{ if (n) print $n; {column} }}'"
    kinds = [("yes", "no"), ("no", "no"), ("yes", "no"), ("yes", "yes"), ("yes", "no")]
    results, wanted, addresses = {}, {}, []
    for first in range(0, STARTS, AT_ONCE):
        pods = []
        for number in range(first, first + AT_ONCE):
            invited, locked = kinds[number % len(kinds)]
            wanted[f"c{number}"] = "passed, 0 retries" if (invited, locked) == ("yes", "no") else "failed"
            patience_s = 2 if wanted[f"c{number}"] == "failed" else 20
            script = (
                f"if busybox timeout {patience_s} nc {targets[number % 3]} -e echo; then "
                f'echo "passed, $({retries} /proc/net/netstat) retries"; '
                "else echo failed; fi >/dev/termination-log"
            )
            init = {"name": "first", "image": objects.IMAGE, "command": ["sh", "-c", script]}
            labels, node = {"invited": invited, "locked": locked}, "h1" if number % 4 == 0 else "h2"
            pods.append(objects.pod(f"{place}/c{number}", node, labels=labels, initContainers=[init]))
        cluster.kubectl("create", objects=pods)

        def ended():
            found = cluster.get("-n", place, "pods", "-l", "invited")["items"]
            return all(_verdict(each) and each["status"].get("podIP") for each in found) and found

        for pod in wait_until(ended, "the init containers have ended", timeout_s=SLOWLY_S, every_s=1):
            results[pod["metadata"]["name"]] = _verdict(pod)
            addresses.append(pod["status"]["podIP"])
        cluster.kubectl("delete", objects=pods)
    assert results == wanted
    assert len(set(addresses)) < len(addresses) == STARTS, "addresses have passed from pod to pod"


def _verdict(pod):
    (status,) = pod["status"].get("initContainerStatuses", [{}])
    return status.get("state", {}).get("terminated", {}).get("message", "").strip()
