"""The labels that containers have for Traefik, as hosts share them."""

import hashlib
import re
from collections.abc import Mapping, Sequence
from typing import ClassVar

import msgspec

from plait.model.entities import Entity

TRUE = ("1", "t", "T", "true", "True", "TRUE")
FALSE = ("0", "f", "F", "false", "False", "FALSE")
"""Source: Go, `strconv.ParseBool`."""
_COMPOSE = ("com.docker.compose.service", "com.docker.compose.project")


class TraefikLabels(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """All that a container's routes follow from, except for its address. Replicas have equal values.

    `name` and `port`: those of a service for which the labels have none. `is_proxy`: it runs Traefik itself.
    """

    name: str
    labels: tuple[tuple[str, str], ...]
    port: int | None = None
    is_proxy: bool = False

    @classmethod
    def of(
        cls, container: str, labels: Mapping[str, str], exposed: Sequence[int], *, is_proxy: bool = False
    ) -> "TraefikLabels":
        is_composed = all(map(labels.get, _COMPOSE))
        name = "_".join(labels[label] for label in _COMPOSE) if is_composed else container
        return cls(
            name="-".join(re.findall(r"[^\W_]+", name)),
            labels=tuple(sorted(label for label in labels.items() if label[0].startswith("traefik."))),
            port=min(exposed, default=None),
            is_proxy=is_proxy,
        )

    @property
    def alias(self) -> str:
        """The further name that a container with these labels has while it is ready."""
        return f"traefik-{hashlib.sha256(msgspec.json.encode(self)).hexdigest()[:16]}"


class TraefikOffer(msgspec.Struct, frozen=True):
    """The labels of a host's containers that have this alias in these networks (ids)."""

    alias: str
    networks: tuple[str, ...]
    labels: TraefikLabels


class TraefikReport(Entity, frozen=True, kw_only=True):
    """A host's labels for Traefik. `networks`: those in which a Traefik of this host has asked for labels."""

    kind: ClassVar[str] = "Traefik report"

    networks: tuple[str, ...] = ()
    offers: tuple[TraefikOffer, ...] = ()


def option(labels: Mapping[str, str], name: str) -> str | None:
    """Return the value of the label `traefik.NAME`, in any case."""
    return next((value for label, value in labels.items() if label.lower() == f"traefik.{name}"), None)


def is_enabled(labels: Mapping[str, str]) -> bool:
    return option(labels, "enable") in TRUE
