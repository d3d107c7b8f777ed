"""A new cluster gets a mesh that its hosts' other software leaves alone; other clusters keep theirs."""

from ipaddress import IPv4Network
from pathlib import Path

import click
import pytest

from plait.agent.options import config
from plait.cli.cluster.mesh_options import for_init
from plait.cluster import options, starting
from plait.cluster.files import Files
from plait.cluster.options import MeshOptions
from plait.cluster.steps import carry_out
from plait.model.routing.host_uplink import RESERVED_V4
from plait.model.underlay.mesh import NEW_NETWORK, NEW_PORT


@pytest.fixture
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Files:
    monkeypatch.setattr(config, "DEFAULT_FILE", tmp_path / "plait.toml")
    monkeypatch.setattr(config, "CLUSTER_FILE", Files(tmp_path).options)
    return Files(tmp_path)


async def configured(files: Files, mesh: MeshOptions) -> tuple[int, str]:
    """Return the port and the prefix that the agent of a member reads."""
    steps = starting.as_member(files, "h1", ["192.0.2.1:2379"], "wireguard", mesh=mesh)
    await carry_out([each for each in steps if each.what == "configure the agent"], print, is_dry=False)
    loaded = config.load(environment={})
    return loaded.mesh_port, loaded.mesh_network


async def test_a_new_cluster_avoids_wireguards_port_and_the_ranges_of_other_software(files: Files) -> None:
    port, network = await configured(files, for_init(None, is_new=True))
    assert port == NEW_PORT != 51820
    others = "100.64.0.0/10", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "198.18.0.0/16", RESERVED_V4
    assert [each for each in others if IPv4Network(each).overlaps(IPv4Network(network))] == []


async def test_a_cluster_that_exists_keeps_the_former_defaults(files: Files) -> None:
    assert await configured(files, for_init(None, is_new=False)) == (51820, "100.64.0.0/16")


async def test_a_repeated_init_keeps_the_chosen_mesh(files: Files) -> None:
    await configured(files, for_init("10.77.0.0/20", is_new=True))
    for repeated in (None, "10.77.0.0/20"):
        assert await configured(files, for_init(repeated, is_new=False)) == (NEW_PORT, "10.77.0.0/20")


async def test_the_operators_file_chooses_the_hosts_port_and_a_new_clusters_prefix(files: Files) -> None:
    (files.folder / "plait.toml").write_text('mesh_port = 4500\nmesh_network = "10.77.0.0/20"\n')
    mesh = for_init(None, is_new=True)
    assert mesh == MeshOptions(NEW_PORT, "10.77.0.0/20")
    assert await configured(files, mesh) == (4500, "10.77.0.0/20")


@pytest.mark.parametrize(
    ("network", "is_new", "problem"),
    [
        ("198.18.0.0/15", True, "overlaps 198.19.64.0/19, which the host uplink uses"),
        ("fd00::/64", True, "choose an IPv4 prefix"),
        ("10.0.0.0/30", True, "choose an IPv4 prefix"),
        ("ten", True, "'ten'"),
        ("10.77.0.0/20", False, f"this cluster has the mesh {NEW_NETWORK}"),
    ],
)
def test_a_prefix_that_does_not_fit_is_refused(
    files: Files, network: str, is_new: bool, problem: str
) -> None:
    if not is_new:
        options.change(files, {"mesh_network": NEW_NETWORK})
    with pytest.raises(click.ClickException, match=problem):
        for_init(network, is_new=is_new)
