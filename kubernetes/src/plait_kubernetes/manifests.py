"""The controller's RBAC and Deployment.

Its pods run the program that is installed on their node, from read-only mounts in the image `pause`.
So there is no image to build or pull, and a controller has the version of its node's agent.
"""

import re
import sys
from collections.abc import Iterable, Iterator
from importlib.resources import files
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import yaml

import plait
from plait.cluster.files import FOLDER, of_store
from plait.model.checks import Invalid
from plait_kubernetes.api import SERVERS, Api
from plait_kubernetes.credentials import of_member
from plait_kubernetes.objects import EndpointSlice

_SYSTEM = ("/usr", "/lib")
_SQLITE = "sqlite://"


class Mount(NamedTuple):
    """A `hostPath`, which the container has at the same path unless `at` names another."""

    path: Path
    type: str = "Directory"
    is_read_only: bool = True
    at: str = ""


_LOADER = Mount(Path("/usr/lib64"), "DirectoryOrCreate", at="/lib64")
"""Programs for amd64 need this folder, and nodes with arm64 lack it."""


async def manifests(api: Api, *, project: str, store_url: str, image: str | None) -> str:
    """Return YAML for `kubectl apply`. Raises Invalid, ApiFailed."""
    slices, _ = await api.list(EndpointSlice, "default")
    servers = api_servers(api.server, slices.values())
    *rbac, deployment = yaml.safe_load_all((files(__package__) / "manifests.yaml").read_text())
    pod = deployment["spec"]["template"]["spec"]
    program = Path(sys.argv[0]).absolute()
    mounts = [*map(Mount, _program_folders(program)), _LOADER, *store_mounts(store_url)]
    pod["volumes"] = [
        {"name": f"host-{number}", "hostPath": {"path": str(each.path), "type": each.type}}
        for number, each in enumerate(mounts)
    ]
    container: dict[str, Any] = pod["containers"][0]
    container["image"] = image or _pause(await api.images())
    container["command"] = [str(program), "controller", "--project", project]
    # The API server's ClusterIP answers only once a controller has run.
    first = urlsplit(servers[0])
    container["env"] = [
        {"name": "KUBERNETES_SERVICE_HOST", "value": first.hostname},
        {"name": "KUBERNETES_SERVICE_PORT", "value": str(first.port or 443)},
        {"name": SERVERS, "value": " ".join(servers)},
    ]
    container["volumeMounts"] = [
        {"name": f"host-{number}", "mountPath": each.at or str(each.path), "readOnly": each.is_read_only}
        for number, each in enumerate(mounts)
    ]
    return yaml.safe_dump_all([*rbac, deployment], sort_keys=False)


def api_servers(configured: str, slices: Iterable[EndpointSlice]) -> list[str]:
    """Return the endpoints of the Service `kubernetes` as URLs, and then the kubeconfig's server.

    That one may be a load balancer that outlives the endpoints, or a loopback address of only some nodes.
    """
    endpoints = sorted(
        f"https://[{address}]:{port.port}" if ":" in address else f"https://{address}:{port.port}"
        for each in slices
        if each.metadata.labels.get("kubernetes.io/service-name") == "kubernetes"
        for port in each.ports or ()
        for endpoint in each.endpoints or ()
        for address in endpoint.addresses
    )
    return list(dict.fromkeys((*endpoints, configured)))


def store_mounts(store_url: str) -> Iterator[Mount]:
    """Yield the files and folders that a client of the store needs."""
    if (member := of_store(store_url)) is not None:
        yield from (Mount(each, "File") for each in of_member(member))
        return
    yield Mount(FOLDER)
    if store_url.startswith(_SQLITE):
        yield Mount(Path(urlsplit(store_url).path).parent, is_read_only=False)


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
