"""A member's state as a typed value. No other module parses `cluster.toml`, `etcd.env` or `pki/recovery`.

Every command reads it, so this module has few imports. `files.py` lists the files.
"""

import os
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from plait.model.cluster.membership import Recovery

UNFINISHED = "unfinished"
"""The file with the name of a command that has begun. The command locks the file while it runs."""
ANY_ADDRESS = "0.0.0.0"
"""With this address, a program in Go listens in both IP versions."""
OWN_PORT, USUAL_PORT = 7954, 2379
"""etcd's ports for clients. Peers use the next one."""
OWN_DATA = Path("/var/lib/plait-etcd/data")


class EtcdSettings(NamedTuple):
    """The settings of this host's etcd.

    `bound` is empty if it listens at any address. `data` is None if `init` took it over with Debian's folder.
    `token` is the identity of the store that a recovery has created it for.
    """

    advertised: tuple[str, ...]
    bound: tuple[str, ...]
    data: Path | None
    admits_any_peer: bool
    token: str

    @classmethod
    def parse(cls, text: str) -> "EtcdSettings":
        """Read an environment file, in which the last assignment counts (systemd.exec(5))."""
        lines = (line.partition("=") for line in text.splitlines())
        values = {name.strip(): value.strip().strip("\"'") for name, _, value in lines}
        listened = _servers(values.get("ETCD_LISTEN_PEER_URLS", ""))
        return cls(
            advertised=tuple(at for at, _ in _servers(values.get("ETCD_ADVERTISE_CLIENT_URLS", ""))),
            bound=tuple(at for at, _ in listened if at != ANY_ADDRESS),
            data=Path(data) if (data := values.get("ETCD_DATA_DIR")) else None,
            admits_any_peer=not values.get("ETCD_PEER_CERT_ALLOWED_HOSTNAME"),
            token=values.get("ETCD_INITIAL_CLUSTER_TOKEN", ""),
        )

    @property
    def has_own_unit(self) -> bool:
        """Whether Plait's unit runs it, and not Debian's."""
        return self.data == OWN_DATA


class Membership(NamedTuple):
    """The files of `folder` at one moment.

    `options`: all of `cluster.toml`, or none if `damage` names a reason. `unfinished`: the command that has
    begun and not succeeded, which may still run.
    """

    folder: Path
    is_member: bool
    is_manager: bool
    options: Mapping[str, Any]
    damage: str
    etcd: EtcdSettings | None
    unfinished: str
    recovery_json: str

    @property
    def host(self) -> str:
        return str(self.options.get("host", ""))

    @property
    def store(self) -> str:
        return str(self.options.get("store", ""))

    @property
    def encryption(self) -> str:
        return str(self.options.get("encryption", ""))

    @property
    def underlay_address(self) -> str:
        """The address that the operator has chosen for the agent; "" if the agent chooses."""
        return str(self.options.get("underlay_address", ""))

    @property
    def named_addresses(self) -> tuple[str, ...]:
        """The addresses that the operator has named, which include those of a NAT."""
        named = self.options.get("advertised_addresses", [])
        return tuple(map(str, named if isinstance(named, list) else [named]))

    @property
    def managers(self) -> list[str]:
        """One address of each manager."""
        return [address for address, _ in _servers(self.store)]

    @property
    def etcd_addresses(self) -> tuple[str, ...]:
        return self.etcd.advertised if self.etcd else ()

    @property
    def is_voter(self) -> bool:
        """Whether this host's etcd is among the servers of its store."""
        return not set(self.etcd_addresses).isdisjoint(self.managers)

    @property
    def has_debians_etcd(self) -> bool:
        return self.etcd is not None and not self.etcd.has_own_unit

    @property
    def has_taken_over_etcd(self) -> bool:
        return self.etcd is not None and self.etcd.data is None

    @property
    def etcd_port(self) -> int:
        """The port at which the managers of this host's cluster serve clients."""
        default = USUAL_PORT if self.has_debians_etcd else OWN_PORT
        return next((port for _, port in _servers(self.store)), default)

    @property
    def recovery(self) -> "Recovery":
        """The last recovery that this host has followed, with term 0 for none. Raises NewerFormat."""
        import msgspec

        from plait.model import formats
        from plait.model.cluster.membership import Recovery

        with suppress(msgspec.DecodeError):
            return formats.decode(Recovery, self.recovery_json.encode(), self.folder / "pki/recovery")
        return Recovery()


def read(folder: Path) -> Membership:
    """Return the state of the host whose files are in `folder`, whatever they contain."""
    options, damage = {}, ""
    try:
        options = tomllib.loads((folder / "cluster.toml").read_text())
    except FileNotFoundError:
        pass
    except (OSError, ValueError) as error:
        damage = getattr(error, "strerror", None) or str(error)
    is_member, is_manager, is_recovering = (
        os.path.exists(folder / name) for name in ("cluster.toml", "pki/ca.key", "pki/recovering")
    )
    settings, command = _text(folder / "etcd.env"), _text(folder / UNFINISHED)
    if command is not None:
        unfinished = command.strip() or "join"
    elif is_recovering:
        unfinished = "recover"
    elif is_member:  # Another command may have removed the record.
        unfinished = "promote" if is_manager and settings is None else ""
    else:
        unfinished = "" if settings is None else "init"
    return Membership(
        folder=folder,
        is_member=is_member,
        is_manager=is_manager,
        options=options,
        damage=damage,
        etcd=None if settings is None else EtcdSettings.parse(settings),
        unfinished=unfinished,
        recovery_json=_text(folder / "pki/recovery") or "{}",
    )


def _servers(urls: str) -> Iterator[tuple[str, int]]:
    """Yield the addresses and ports in a store's URL, or in a list of URLs."""
    for server in urls.partition("?")[0].split(","):
        address, _, port = server.rpartition("//")[2].rstrip("/ ").rpartition(":")
        if address and port.isdecimal():
            yield address.strip("[]"), int(port)


def _text(file: Path) -> str | None:
    try:
        return file.read_text(errors="replace")
    except OSError:
        return None
