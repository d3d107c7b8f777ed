"""Lookups of endpoints, for networks with on-demand lookup (docs/how-to/reach-planes.md)."""

from enum import StrEnum

import msgspec


class LookupKind(StrEnum):
    """The kind of a question's subject."""

    ADDRESS = "address"
    MAC = "mac"
    NAME = "name"
    SERVICE = "service"
    """The subject is a service's id, and the answer its backends."""
    COMMON = "common"
    """The answer is the endpoints that all hosts have to know, such as subscribers of multicast groups."""


class Question(msgspec.Struct, frozen=True, gc=False):
    """A lookup of the endpoints of a network that have `subject`, which is canonical text.

    In a view it is an open lookup: the agent watches the answer, so later packets need no new lookup.
    """

    network: str
    about: LookupKind
    subject: str = ""

    @property
    def id(self) -> str:
        return f"{self.network}/{self.about}/{self.subject}"


class OnDemandNetwork(msgspec.Struct, frozen=True, gc=False):
    """The record of a network with on-demand lookup: the view has only the endpoints that were looked up."""

    network: str
