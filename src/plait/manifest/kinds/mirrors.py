"""Mirrors."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Self

from plait.intent import Intent
from plait.manifest.kinds import values
from plait.manifest.kinds.entities import Entities
from plait.manifest.kinds.fields import option
from plait.manifest.kinds.objects import Key, NamedObject, World
from plait.model import mirrors
from plait.model.entities import Network, Port
from plait.model.mirrors import Copied, Mirror

_SETTINGS = ("ports", "networks", "direction", "to", "collector", "enabled")


def _collector(text: str) -> str:
    return mirrors.collector(text).url


@dataclass(frozen=True, kw_only=True)
class MirrorObject(NamedObject):
    """Copies of the packets of ports, for another port or a collector."""

    kind, section = "mirror", "mirrors"

    ports: tuple[str, ...] = option((), "Ports whose packets are mirrored.", values.name, refers_to="port")
    networks: tuple[str, ...] = option(
        (), "Networks whose ports are all mirrored.", values.name, refers_to="network"
    )
    direction: Copied = option(Copied.BOTH, "Mirror received (ingress), sent (egress) or all packets.")
    to: str | None = option(
        None, "Port that receives the copies.", values.name, refers_to="port", follows=("collector",)
    )
    collector: str | None = option(
        None, "Remote collector, like erspan://192.0.2.9/7.", _collector, follows=("to",)
    )
    vni: int | None = option(None, "VNI in tunnels [a free one].", is_chosen=True)
    enabled: bool = option(True, "Whether packets are mirrored.")

    def claims(self) -> Iterable[tuple[str, str]]:
        return () if self.vni is None else (("", str(self.vni)),)

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Mirror):
            yield cls(
                name=each.name,
                ports=tuple(sorted(entities.name(Port, one.port) for one in each.sources if one.port)),
                networks=tuple(
                    sorted(entities.name(Network, one.id) for one in each.sources if not one.port)
                ),
                direction=each.direction,
                to=None if each.target is None else entities.name(Port, each.target.port),
                collector=each.collector,
                vni=each.vni,
                enabled=each.enabled,
            )

    def canonical(self, world: World) -> Self:
        return replace(self, ports=tuple(sorted(set(self.ports))), networks=tuple(sorted(set(self.networks))))

    def without(self, deleted: Key) -> Self:
        """Return the mirror as the store has it after a port or a network was deleted."""
        return replace(
            self,
            ports=tuple(each for each in self.ports if Key("port", each) != deleted),
            networks=tuple(each for each in self.networks if Key("network", each) != deleted),
            to=None if Key("port", self.to or "") == deleted else self.to,
        )

    async def create(self, intent: Intent) -> None:
        await intent.mirrors.create(self.name, vni=self.vni, **self._settings())

    def can_update(self, before: Self) -> bool:
        return self.vni == before.vni

    async def update(self, intent: Intent, before: Self) -> None:
        await intent.mirrors.set(self.name, **self._settings())

    async def delete(self, intent: Intent) -> None:
        await intent.mirrors.delete(self.name)

    def _settings(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in _SETTINGS}
