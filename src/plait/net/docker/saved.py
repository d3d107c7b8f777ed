"""A container as Docker's files have it, for the time in which Docker does not answer its inspection.

Source: moby, container/container.go (`toDisk`).
"""

from pathlib import Path

import msgspec

from plait.net.docker.containers import ListedContainer


def read_saved(root: Path, id: str) -> ListedContainer | None:
    """Return a container from Docker's data in `root`; None if its files are malformed. Raises OSError.

    Unlike Docker's list, the result has all settings of its host and of its networks.
    """
    folder = root / "containers" / id
    try:
        saved = msgspec.json.decode((folder / "config.v2.json").read_bytes())
        listed = {
            "Id": id,
            "State": "created",
            "Names": [saved["Name"]],
            "Image": saved["Config"].get("Image", ""),
            "ImageID": saved.get("Image", ""),
            "Labels": saved["Config"]["Labels"],
            "HostConfig": msgspec.json.decode((folder / "hostconfig.json").read_bytes()),
            "NetworkSettings": saved["NetworkSettings"],
        }
        return msgspec.convert(listed, ListedContainer)
    except (msgspec.DecodeError, AttributeError, KeyError, TypeError):
        return None
