"""The fields and the row of a mirror."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypedDict

from plait.features.mirrors.model import Mirror, MirrorDirection
from plait.fields import table
from plait.fields.table import Flag, option, row_of
from plait.intent import Intent
from plait.intent.lookup import names
from plait.model.entities import Port
from plait.model.messages import Message
from plait.model.underlay.collectors import collector
from plait.store import keys
from plait.store.reads import read_objects


def _collector(text: str) -> str:
    return collector(text).url


@dataclass(frozen=True, kw_only=True)
class MirrorFields:
    ports: tuple[str, ...] = option(
        (),
        "Ports whose packets are mirrored.",
        table.name,
        Flag(
            "--port PORT",
            "Copy the packets of this port; repeatable.",
            clear=("--no-ports", "Remove all source ports."),
            conflict=Message("--port and --no-ports contradict each other", "give one"),
        ),
        refers_to="port",
    )
    networks: tuple[str, ...] = option(
        (),
        "Networks whose ports are all mirrored.",
        table.name,
        Flag(
            "--network NETWORK",
            "Copy the packets of all the project's ports in this network, including future ones; repeatable.",
            clear=("--no-networks", "Remove all source networks."),
            conflict=Message("--network and --no-networks contradict each other", "give one"),
        ),
        refers_to="network",
    )
    direction: MirrorDirection = option(
        MirrorDirection.BOTH,
        "Mirror received (ingress), sent (egress) or all packets.",
        Flag(
            "--direction", "Copy what the sources receive (ingress), send (egress), or both [default: both]."
        ),
    )
    to: str | None = option(
        None,
        "Port that receives the copies.",
        table.name,
        Flag("--to PORT", "The port that receives the copies."),
        refers_to="port",
        follows=("collector",),
    )
    collector: str | None = option(
        None,
        "Remote collector, like erspan://192.0.2.9/7.",
        _collector,
        Flag(
            "--collector URL",
            "A remote collector that receives the copies: gre://ADDRESS, erspan://ADDRESS/SESSION or "
            "vxlan://ADDRESS:PORT.",
        ),
        follows=("to",),
    )
    vni: int | None = option(
        None,
        "VNI in tunnels [a free one].",
        Flag(
            "--vni VNI",
            create="The mirror's VNI in tunnels, which is also its GRE key [default: the next free one].",
        ),
        is_chosen=True,
    )
    enabled: bool = option(
        True, "Whether packets are mirrored.", Flag("--enabled/--disabled", "Run or pause the mirror.")
    )


class MirrorRow(TypedDict):
    """A mirror: its sources, and the port `to` or the collector that gets the copies."""

    name: str
    id: str
    project: str
    vni: int
    ports: list[str]
    networks: list[str]
    direction: str
    to: str | None
    collector: str | None
    enabled: bool


async def mirror_rows(intent: Intent, mirrors: Sequence[Mirror]) -> list[MirrorRow]:
    """Return mirrors with the names of their ports and networks."""
    tapped = {each for mirror in mirrors for each in mirror.tapped}
    whole = (each.network for each in tapped if not each.port)
    called = await names.network_names(intent.store, whole, project=intent.project)
    ports = (keys.port(each.network, each.port) for each in tapped if each.port)
    called |= {port.id: port.name for port in await read_objects(intent.store, Port, ports)}
    return [
        row_of(MirrorRow, MirrorFields, mirror)
        | {
            "ports": sorted(called.get(each.id, each.id) for each in mirror.sources if each.port),
            "networks": sorted(called[each.id] for each in mirror.sources if not each.port),
            "to": None if mirror.target is None else called.get(mirror.target.id, mirror.target.id),
        }
        for mirror in mirrors
    ]
