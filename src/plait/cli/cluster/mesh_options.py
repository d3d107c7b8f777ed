"""The mesh's port and prefix of a new cluster, and the check that a host has the prefix free."""

import click

from plait.agent.options.config import sources
from plait.cli.cluster.steps import options_with
from plait.cluster.options import NEW_MESH, MeshOptions
from plait.features.encryption.kernel import mesh_path
from plait.model.routing.host_uplink import RESERVED_V4
from plait.model.underlay.mesh import NEW_PORT, Encryption
from plait.net.devices.host_services import digest_of


def for_init(network: str | None, *, is_new: bool) -> MeshOptions:
    """Return the options that all hosts are to get; `network` is that of --mesh-network.

    A cluster that exists keeps the options of its hosts. Raises ClickException.
    """
    if not is_new:
        present = options_with({}).mesh
        if network is not None and options_with({"mesh_network": network}).mesh != present:
            raise click.ClickException(
                f"this cluster has the mesh {present}, not {network}: leave out --mesh-network"
            )
        return MeshOptions()
    config = options_with({"mesh_network": network})
    if network is None and "mesh_network" not in sources():
        return NEW_MESH
    if config.mesh.overlaps(RESERVED_V4):
        raise click.ClickException(
            f"the mesh {config.mesh} overlaps {RESERVED_V4}, which the host uplink uses: "
            "choose another prefix with --mesh-network"
        )
    return MeshOptions(NEW_PORT, str(config.mesh))


def refuse_overlap(host: str, encryption: str, mesh: MeshOptions, remedy: str) -> None:
    """Raises ClickException if this host has an address or a route in the mesh's prefix."""
    if encryption == Encryption.OFF or mesh.network is None:
        return
    config = options_with({"host": host, **mesh.as_options()})
    digest = digest_of(ovsdb=config.ovsdb, bridge=config.bridge, host=host)
    if (rival := mesh_path.rival(config.mesh, digest)) is not None:
        raise click.ClickException(
            f"the mesh {config.mesh} overlaps {rival.prefix}, which this host has on {rival.device}: {remedy}"
        )
