"""All kinds of objects, the features' too, in their order."""

from plait import features
from plait.manifest.kinds.endpoints import BackendObject, PortObject, ServiceObject
from plait.manifest.kinds.external import FloatingObject, PublishedObject
from plait.manifest.kinds.networks import NetworkObject, SubnetObject
from plait.manifest.kinds.objects import ManifestObject
from plait.manifest.kinds.policy import (
    AddressGroupObject,
    ConnectionObject,
    GroupObject,
    PrefixObject,
    RuleObject,
)
from plait.manifest.kinds.routers import GatewayObject, InterfaceObject, PeerObject, RouteObject, RouterObject

_CORE: tuple[type[ManifestObject], ...] = (
    NetworkObject,
    SubnetObject,
    RouterObject,
    InterfaceObject,
    PeerObject,
    GatewayObject,
    RouteObject,
    AddressGroupObject,
    PrefixObject,
    GroupObject,
    RuleObject,
    PortObject,
    ConnectionObject,
    ServiceObject,
    BackendObject,
    FloatingObject,
    PublishedObject,
)
KINDS = features.merged(
    _CORE, (each for kinds in features.MANIFEST for each in kinds), lambda each: each.kind
)
"""An object refers only to kinds before its own, or to its own."""

RANK = {each.kind: rank for rank, each in enumerate(KINDS)}

PARTS: dict[str, dict[str, type[ManifestObject]]] = {
    owner: {each.section: each for each in KINDS if each.part_of == owner} for owner in ("", *RANK)
}
"""Kind -> the kinds of its parts, by their sections. The file itself is the kind ""."""
