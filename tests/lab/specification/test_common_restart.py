"""The state of a container's network after dockerd was killed."""

from tests.lab.specification.rows import Row, scenario
from tests.lab.specification.test_common_hosts import GATEWAY, lines_with


def network_of(container) -> tuple[object, ...]:
    links = [(link["ifindex"], link["ifname"], link.get("address")) for link in container.ip("link")]
    return container.namespace.stat().st_ino, links


@scenario(N166=Row(["192.0.2.7"]), N193=Row((True, False)), N194=Row((True, True)))
def test_only_live_restore_keeps_a_namespace_when_dockerd_is_killed(side):
    """A killed dockerd stops no container, so the options of the next one decide."""
    engine = side.engines[0]
    web = side.run("web", side.network("front", "10.61.0.0/24"))
    network, sandbox = network_of(web), web.inspect()["NetworkSettings"]["SandboxKey"]

    def is_mounted() -> bool:
        return sandbox.rpartition("/")[2] in engine.inside("cat", "/proc/mounts")

    engine.kill_dockerd()
    engine.start_dockerd("--live-restore", "--host-gateway-ip=192.0.2.7")
    try:
        peer = side.run("peer", "front", host=1)
        yield "N194", (network_of(web) == network, peer.reaches(web.address("front")))
        yield "N166", list(lines_with(side.run("client", "front", HostConfig=GATEWAY), "outside"))
        was_mounted = is_mounted()
    finally:
        engine.kill_dockerd()
        engine.start_dockerd()
    yield "N193", (was_mounted, is_mounted())
