"""The controller's RBAC and Deployment.

Its pods run the program that is installed on their node, from read-only mounts in the image `pause`.
So there is no image to build or pull, and a controller has the version of its node's agent.
"""

import re
import sys
from collections.abc import Iterable
from importlib.resources import files
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import yaml

import plait
from plait.cluster.files import FOLDER
from plait.model.checks import Invalid
from plait_kubernetes.api import Api

_SYSTEM = ("/usr", "/lib", "/lib64")
_SQLITE = "sqlite://"


async def manifests(api: Api, *, project: str, store_url: str, image: str | None) -> str:
    """Return YAML for `kubectl apply`. Raises Invalid, ApiFailed."""
    server = urlsplit(api.server)
    *rbac, deployment = yaml.safe_load_all((files(__package__) / "manifests.yaml").read_text())
    pod = deployment["spec"]["template"]["spec"]
    program = Path(sys.argv[0]).absolute()
    folders = dict.fromkeys(_program_folders(program), True) | {FOLDER: True}
    if store_url.startswith(_SQLITE):
        folders[Path(urlsplit(store_url).path).parent] = False
    pod["volumes"] = [
        {"name": f"host-{number}", "hostPath": {"path": str(path), "type": "Directory"}}
        for number, path in enumerate(folders)
    ]
    container: dict[str, Any] = pod["containers"][0]
    container["image"] = image or _pause(await api.images())
    container["command"] = [str(program), "controller", "--project", project]
    # The API server's ClusterIP answers only once a controller has run.
    container["env"] = [
        {"name": "KUBERNETES_SERVICE_HOST", "value": server.hostname},
        {"name": "KUBERNETES_SERVICE_PORT", "value": str(server.port or 443)},
    ]
    container["volumeMounts"] = [
        {"name": f"host-{number}", "mountPath": str(path), "readOnly": is_read_only}
        for number, (path, is_read_only) in enumerate(folders.items())
    ]
    return yaml.safe_dump_all([*rbac, deployment], sort_keys=False)


def _program_folders(program: Path) -> list[Path]:
    """Return the outermost of the folders with this program, its Python and their libraries."""
    sources = (Path(each).parents[1] for each in (plait.__file__, __file__))
    found = {*map(Path, (*_SYSTEM, sys.prefix, sys.base_prefix)), program.parent, *sources}
    return sorted(each for each in found if each.exists() and found.isdisjoint(each.parents))


def _pause(images: Iterable[str]) -> str:
    found = sorted(each for each in images if re.search(r"[/-]pause:[^@]+\Z", each))
    if not found:
        raise Invalid("no node has an image 'pause' yet: name any image that the nodes can pull with --image")
    return found[-1]
