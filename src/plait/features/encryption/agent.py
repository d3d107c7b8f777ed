"""The parts of an agent whose host is in the mesh."""

from collections.abc import Iterator

from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.features.encryption.membership import MeshVtep
from plait.features.encryption.mesh import Mesh
from plait.features.encryption.migration import Migration


def parts(driver: Driver) -> Iterator[Part]:
    """Yield the mesh and its migration, if `choose_vtep` has entered the mesh."""
    if isinstance(driver.vtep, MeshVtep):
        yield (mesh := Mesh(driver, driver.vtep))
        yield Migration(driver, driver.vtep, mesh)
