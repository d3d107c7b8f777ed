"""The label `plait.publish` with an address of the host."""

import pytest
from tests.lab.host_uplink.edge import Box, Stage

from plait.lab.image import IMAGE, PAGE
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


def answers(namespace: str, url: str) -> bool:
    return Box(namespace).run(f"curl -sg --noproxy '*' --max-time 2 '{url}' || true") == PAGE.decode()


@pytest.mark.parametrize("service", [(), ("--label=plait.service=shop:80",)], ids=["container", "service"])
def test_a_label_publishes_only_at_its_addresses(ours: Stage, service: tuple[str, ...]) -> None:
    ours.network("web")
    label = "--label=plait.publish=127.0.0.1:7071:80,[::1]:7071:80,0.0.0.0:7072:80"
    ours.start("one", "web", label, *service, run=(IMAGE, "httpd", "-f", "-h", "/"))
    for host in ours.lab.hosts.values() if service else [ours.host]:
        public_v6 = f"[{ours.lab.settings.public_v6(host.index)}]"
        clients = (
            (host.namespace, "127.0.0.1:7071"),
            (host.namespace, "[::1]:7071"),
            (ours.far, f"{host.address}:7072"),
        )
        for client in clients:
            wait_until(lambda client=client: answers(*client), f"{client} is answered", timeout_s=30)
        for url in (f"{host.address}:7071", f"{public_v6}:7071", f"{public_v6}:7072"):
            assert not answers(ours.far, url)
