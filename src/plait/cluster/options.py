"""The options that the cluster sets. They have their own file, because plait.toml belongs to the operator."""

import json
import tomllib
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from plait.cluster.files import Files, write
from plait.model.mesh import NEW_NETWORK, NEW_PORT, Encryption

_HEAD = "# Written by 'plait cluster', which renews it. Options here come before those in plait.toml.\n"


class MeshOptions(NamedTuple):
    """The mesh's UDP port and prefix for all hosts; None leaves one to each host's own configuration."""

    port: int | None = None
    network: str | None = None

    def as_options(self) -> dict[str, Any]:
        named = {"mesh_port": self.port, "mesh_network": self.network}
        return {name: value for name, value in named.items() if value is not None}


NO_MESH_OPTIONS = MeshOptions()
NEW_ENCRYPTION, NEW_MESH = Encryption.WIREGUARD.value, MeshOptions(NEW_PORT, NEW_NETWORK)
"""The defaults of a new cluster, which labs use, too."""
REACH = ("watch", "gossip")
"""The members' reach planes. With gossip, endpoints can start and stop while all managers are down."""


def shared(encryption: str, mesh: MeshOptions) -> dict[str, Any]:
    """Return the options that are the same on all hosts of a cluster."""
    return {"encryption": encryption, **mesh.as_options(), "reach": list(REACH)}


def store_url(files: Files, managers: Sequence[str]) -> str:
    """Return the URL of the managers' etcd for this host; `managers` are `address:port`."""
    own = files.host
    secrets = f"ca={files.authorities}&cert={own.certificate}&key={own.key}"
    return f"etcds://{','.join(managers)}?{secrets}"


def read(files: Files) -> dict[str, Any]:
    """Return the options in the file, which are none before this host is a member."""
    try:
        return tomllib.loads(files.options.read_text())
    except FileNotFoundError:
        return {}


def change(files: Files, options: Mapping[str, Any]) -> bool:
    """Set some options and keep the others; return whether the file changed."""
    before = read(files)
    after = {**before, **options}
    if after == before:
        return False
    lines = (f"{name} = {_toml(value)}\n" for name, value in after.items())
    write(files.options, (_HEAD + "".join(lines)).encode())
    return True


def _toml(value: object) -> str:
    """Return a value as TOML, which is JSON with DEL escaped (TOML 1.0, "String")."""
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def managers(files: Files) -> list[str]:
    """Return the managers' addresses, from the URL of the store."""
    servers = urlsplit(str(read(files).get("store", ""))).netloc
    return [urlsplit(f"//{each}").hostname or "" for each in servers.split(",") if each]
