"""The metadata in a host's view: that of its own ports, and the addresses at which it is served. Pure."""

from collections.abc import Iterable

import msgspec

from plait.features import FeatureKey
from plait.features.metadata.model import Metadata
from plait.model.entities import Port
from plait.model.view.kinds import ViewExtension, ViewKind
from plait.model.view.lens import Lens
from plait.model.view.needs import Needs
from plait.store import keys
from plait.store.view_loader import Source, ViewLoader

METADATA_KEY = FeatureKey("metadata")


class MetadataAddresses(msgspec.Struct, frozen=True):
    """The addresses at which guests ask for their metadata, as the agent's options have them."""

    addresses: tuple[str, ...]


def addresses(lens: Lens) -> tuple[str, ...]:
    """Return the addresses at which this host serves metadata."""
    found = lens.get(MetadataAddresses, "")
    return () if found is None else found.addresses


def _prefix(port: str) -> str:
    return keys.annex.folder(Metadata.kind, port)


class MetadataSource(Source):
    """The metadata of the guest at a port of this host."""

    kind = "metadata of port"
    prefix_of = _prefix
    has_flows = False

    @staticmethod
    def wanted(loader: ViewLoader, needed: Needs) -> Iterable[str]:
        annexes = (each.partition("/") for each in loader.view.sets("annexes"))
        return [port for kind, _, port in annexes if kind == Metadata.kind]


class _Metadata(ViewExtension):
    def on_link(self, lens: Lens, port: Port) -> Iterable[str]:
        return addresses(lens) if port.has_metadata and lens.host_services() is not None else ()


SOURCE = MetadataSource
EXTENSION = _Metadata(
    {
        Metadata: ViewKind(METADATA_KEY, "metadata"),
        MetadataAddresses: ViewKind(FeatureKey("metadata addresses")),
    }
)
