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
VERSION = r"v?([0-9]{1,3})(?:\.([0-9]{1,3}))?(?:\.([0-9]{1,3}))?"

Version = tuple[int, int, int]
Labels = tuple[tuple[str, str], ...]
OLDEST: Version = (2, 11, 0)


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
            labels=tuple(sorted(label for label in labels.items() if is_traefiks(label[0]))),
            port=min(exposed, default=None),
            is_proxy=is_proxy,
        )

    @property
    def alias(self) -> str:
        """The further name that a container with these labels has while it is ready."""
        return f"traefik-{hashlib.sha256(msgspec.json.encode(self)).hexdigest()[:16]}"


class TraefikOffer(msgspec.Struct, frozen=True, omit_defaults=True):
    """The labels of a host's containers that have this alias in these networks (ids).

    `tested`: the other labels that constraints test, of the `container` with this short id.
    """

    alias: str
    networks: tuple[str, ...]
    labels: TraefikLabels
    tested: Labels = ()
    container: str = ""


class TraefikReport(Entity, frozen=True, kw_only=True):
    """A host's labels for Traefik. `networks`: those in which a Traefik of this host has asked for labels.

    `tested`: the names of the other labels that it has asked for.
    """

    kind: ClassVar[str] = "Traefik report"

    networks: tuple[str, ...] = ()
    offers: tuple[TraefikOffer, ...] = ()
    tested: tuple[str, ...] = ()


def is_traefiks(label: str) -> bool:
    """Traefik selects labels in any case, and then refuses a container for a capital in this prefix."""
    return label.lower().startswith("traefik.")


def version_in(given: str, image: str, labels: Mapping[str, str]) -> Version | None:
    """Return the least version that a container may run: the `given` one, or else that of its image.

    The image's label is more exact than its tag, but a recreated container may have kept a former image's.
    """
    tag = re.search(r"(?:^|/)traefik:([^@/]+)(?:@|$)", image)
    is_titled = labels.get("org.opencontainers.image.title") == "Traefik"
    of_tag = _numbers(tag[1] if tag else "")
    of_label = _numbers(labels.get("org.opencontainers.image.version", "") if is_titled else "")
    numbers = _numbers(given) or (of_label if of_label[: len(of_tag)] == of_tag else of_tag)
    major, minor, patch, *_ = *numbers, 0, 0, 0
    return (major, minor, patch) if numbers else None


def _numbers(version: str) -> tuple[int, ...]:
    found = re.fullmatch(VERSION, version.strip())
    return tuple(int(number) for number in found.groups() if number) if found else ()


def option(labels: Mapping[str, str], name: str) -> str | None:
    """Return the value of the label `traefik.NAME`, in any case. Of several spellings, the last counts."""
    spellings = [label for label in labels if label.lower() == f"traefik.{name}"]
    return labels[max(spellings)] if spellings else None


def is_enabled(labels: Mapping[str, str]) -> bool:
    return option(labels, "enable") in TRUE
