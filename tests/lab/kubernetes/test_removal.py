"""The last steps of the manual's page. They end the cluster's network, so this file comes last."""

import pytest
from tests.lab.kubernetes.cluster import SLOWLY_S

from plait.intent import audit
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


def test_removing_leaves_nothing_in_the_store_and_on_the_nodes(lab, cluster):
    assert "a controller runs" in cluster.first.run("plait-kubernetes", "remove", status=1)
    cluster.kubectl("delete", "-n", "kube-system", "pod/coredns")
    cluster.first.run("sh", "-c", "plait-kubernetes manifests | kubectl delete -f -")
    for node in cluster.nodes.values():
        node.run("plait-kubernetes", "node", "--undo")
        wait_until(
            lambda node=node: "to-pods" not in node.run("ip", "link"), "the host has left", timeout_s=SLOWLY_S
        )
        assert list(node.path("/etc/cni/net.d").iterdir()) == []
    cluster.first.until_it_works("plait-kubernetes", "remove")

    async def names(intent):
        parts = intent.networks, intent.routers, intent.groups, intent.address_groups, intent.services
        return {each.name for part in parts for each in await part.list()} - {"plait-hosts", "plait-closed"}

    assert lab.frontend.run(names) == set()
    assert lab.frontend.run(lambda intent: audit(intent.store)) == []
    cluster.first.until_it_works("plait", "status")
