"""Running pods, and connections from their network namespaces."""

import socket
from dataclasses import dataclass
from itertools import count

from tests.lab.kubernetes import objects
from tests.lab.kubernetes.cluster import SLOWLY_S

from plait.intent import NotFound
from plait.intent.policy.barriers import wait_for_entries, wait_for_members
from plait.lab import netns
from plait.lab.errors import CommandError
from plait.lab.waiting import wait_until

PATIENCE_S = 20.0
MOMENT_S = 1.0
"""The wait for a connection that is not to open."""
_marks = count(1)


@dataclass(frozen=True)
class Pod:
    """`name`: NAMESPACE/NAME. `netns`: the path of its network namespace."""

    name: str
    addresses: tuple[str, ...]
    netns: str

    @property
    def port(self):
        return ".".join(reversed(self.name.split("/")))


def start(cluster, *wanted):
    """Apply objects, and return the pods among them once these are ready."""
    cluster.kubectl("apply", objects=wanted)
    pods = [each for each in wanted if each["kind"] == "Pod"]
    try:
        cluster.kubectl("wait", "--for=condition=Ready", f"--timeout={SLOWLY_S // 2}s", objects=pods)
    except CommandError as error:
        raise AssertionError(
            cluster.kubectl("get", "events", "-A", "--field-selector=type=Warning")
        ) from error
    running = cluster.running_pods()
    names = ["{namespace}/{name}".format(**each["metadata"]) for each in pods]
    return [Pod(name, *running[name]) if name in running else None for name in names]


def settle(cluster):
    """Return when all hosts obey the policies that were applied before.

    One watch has all policies, so the controller has them when a later one has its group.
    """
    mark = f"mark-{next(_marks)}"
    wanted = objects.policy(f"kube-system/{mark}", {"k8s-app": "kube-dns"}, ingress=[{}])
    cluster.kubectl("create", objects=[wanted])

    async def has_members(intent):
        try:
            return await intent.groups.members(f"k8s.kube-system.{mark}")
        except NotFound:
            return False

    async def is_gone(intent):
        return not any(each.name.endswith(mark) for each in await intent.groups.list())

    async def late_hosts(intent):
        ports = [each for each in await intent.ports.list() if each.pod]
        groups = {f"k8s.{each.pod.partition('/')[0]}" for each in ports}
        sets = {each.id: await _users(intent, each, ports) for each in await intent.address_groups.list()}
        late = await wait_for_members(
            intent.store, intent.project, groups=sorted(groups), ports=ports, timeout_s=30
        )
        return late | await wait_for_entries(intent.store, intent.project, sets, timeout_s=30)

    wait_until(lambda: cluster.lab.frontend.run(has_members), "the controller has the policies", timeout_s=60)
    # Its removal takes another round, so the earlier one is over.
    cluster.kubectl("delete", "--wait=false", objects=[wanted])
    wait_until(lambda: cluster.lab.frontend.run(is_gone), "the controller has ended its round", timeout_s=60)
    assert cluster.lab.frontend.run(late_hosts) == set()


async def _users(intent, addresses, ports):
    groups = {group for port in ports for group in port.groups}
    using = {
        each
        for each in groups
        if any(rule.address_group == addresses.id for rule in await intent.rules.list(each))
    }
    return {port.host for port in ports if using.intersection(port.groups)}


def fetch(namespace, address, port=8080, *, patience_s=PATIENCE_S):
    """Return the page of a web server, asked from a network namespace; None if no connection opens."""

    def work():
        try:
            connection = socket.create_connection((address, port), timeout=patience_s)
        except OSError:
            return None
        with connection:
            connection.settimeout(PATIENCE_S)
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return connection.makefile().read().rpartition("\n\n")[2].strip()

    return netns.inside(namespace, work)


def soon(namespace, address, port=8080):
    """Return the first page of a server that is about to be reachable."""
    return wait_until(
        lambda: fetch(namespace, address, port, patience_s=MOMENT_S),
        f"{address}:{port} answers",
        timeout_s=40,
    )


def is_closed(namespace, address, port=8080):
    return fetch(namespace, address, port, patience_s=MOMENT_S) is None


def listen(namespace, port):
    """Return a socket that accepts TCP connections of both IP versions."""
    return netns.inside(
        namespace, lambda: socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
    )


def source_seen(client, address, port, server):
    """Return the address from which a connection arrives at a listening socket."""
    with netns.inside(client, lambda: socket.create_connection((address, port), timeout=PATIENCE_S)):
        server.settimeout(PATIENCE_S)
        connection, (source, *_) = server.accept()
        connection.close()
        return source.removeprefix("::ffff:")
