"""Version 0.3 recorded a service's data only by its paths in the container. Pure."""

from collections.abc import Iterable

from plait.model.compose.applications import DataCopy, DataMount


def shared_by_path(copy: DataCopy, mounts: Iterable[DataMount]) -> list[DataMount]:
    """Return the `mounts` that have data of a copy that records no mounts."""
    return [mount for mount in mounts if mount.source and mount.path in copy.paths]
