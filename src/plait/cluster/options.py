"""The options that the cluster sets. They have their own file, because plait.toml belongs to the operator."""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from plait.cluster.files import Files, write
from plait.model import formats
from plait.model.underlay.mesh import NEW_NETWORK, NEW_PORT, Encryption, endpoint

_HEAD = "# Written by 'plait cluster', which renews it. Options here come before those in plait.toml.\n"


class MeshOptions(NamedTuple):
    """The mesh's UDP port, prefix and path MTU for all hosts; None leaves one to each host."""

    port: int | None = None
    network: str | None = None
    path_mtu_bytes: int | None = None

    def as_options(self) -> dict[str, Any]:
        named = {"mesh_port": self.port, "mesh_network": self.network, "path_mtu_bytes": self.path_mtu_bytes}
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
    identity = files.host
    secrets = f"ca={files.authorities}&cert={identity.certificate}&key={identity.key}"
    return f"etcds://{','.join(managers)}?{secrets}"


def read(files: Files) -> dict[str, Any]:
    """Return the options in the file, which are none before this host is a member."""
    return dict(files.read().options)


def change(files: Files, options: Mapping[str, Any]) -> bool:
    """Set or remove (None) some options and keep the others; return whether the file changed."""
    before = read(files)
    after = {name: value for name, value in {**before, **options}.items() if value is not None}
    if after == before:
        return False
    lines = (f"{name} = {_toml_value(value)}\n" for name, value in after.items())
    write(files.options, (_HEAD + "".join(lines)).encode())
    return True


def _toml_value(value: object) -> str:
    """Return a value as TOML, which is JSON with DEL escaped (TOML 1.0, "String")."""
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def note_managers(files: Files, endpoints: Sequence[Sequence[str]]) -> None:
    """Keep all addresses of the managers, each of which has these etcd endpoints."""
    addresses = sorted([endpoint(at)[0] for at in manager] for manager in endpoints)
    if addresses != _saved_addresses(files):
        write(files.pki / "managers", msgspec.json.encode(addresses))


def manager_addresses(files: Files) -> list[list[str]]:
    """Return all addresses of each manager, the one in use first."""
    noted = _saved_addresses(files)
    return [
        list(dict.fromkeys((used, *(at for addresses in noted if used in addresses for at in addresses))))
        for used in files.read().managers
    ]


def _saved_addresses(files: Files) -> list[list[str]]:
    file = files.pki / "managers"
    with suppress(OSError, msgspec.DecodeError):
        return formats.decode(list[list[str]], file.read_bytes(), file)
    return []
