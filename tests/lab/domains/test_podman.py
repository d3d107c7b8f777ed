"""The label `plait.domains` on a container of podman's, by CNI and by netavark."""

import os
from pathlib import Path

import pytest
from tests.lab.domains.conftest import World
from tests.lab.frontends import runtimes
from tests.lab.frontends.test_runtimes import folder, root
from tests.lab.podman.machine import ROOT, Podman

from plait.lab.outside import FAR_V4

__all__ = ["folder", "root"]
pytestmark = pytest.mark.slow

OPTIONS = "--rm", "--cap-add=NET_RAW", "--network=web", "--label=plait.domains=*.example.com"
TARGETS = f"v4-1.example.com v4-2.secret.example 192.0.2.2 {FAR_V4}"
SCRIPT = f"for to in {TARGETS}; do ping -c 1 -W 2 $to >/dev/null 2>&1 && echo $to; done; true"


def test_a_labelled_container_reaches_only_its_domains_by_cni(world: World, root: Path, folder: Path) -> None:
    (root / "reach").write_text(SCRIPT)
    plugin = {"type": "plait-cni", "network": world.inside.network.name}
    with runtimes.Podman(world.host, folder / "cni", root, {"web": [plugin]}) as podman:
        done = podman.run(*OPTIONS, command="sh /reach")
    assert done.stdout.split() == ["v4-1.example.com"], done.stderr
    assert not [name for name in world.internet.asked if "secret" in name]


@pytest.mark.skipif(ROOT not in os.environ, reason="needs netavark's plugins: 'make engines' fetches them")
def test_a_labelled_container_reaches_only_its_domains_by_netavark(
    world: World, root: Path, folder: Path
) -> None:
    (root / "reach").write_text(SCRIPT)
    with Podman(world.host, folder / "netavark", root) as podman:
        podman.create("web", "--opt", f"plait.external={world.inside.external.name}")
        assert podman.ok(*podman.run(*OPTIONS, command="sh /reach")).split() == ["v4-1.example.com"]
    assert not [name for name in world.internet.asked if "secret" in name]
