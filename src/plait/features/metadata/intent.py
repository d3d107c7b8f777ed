"""Metadata of the guests at ports: user data, SSH keys, and ids of other systems.

It has a record of its own, because it may be a hundred times as large as the port. A flag in the port's own
record marks that it exists, so only the port's host reads it, also after a move.
"""

from typing import Unpack

import msgspec

from plait.features.metadata.model import Metadata, MetadataSettings
from plait.features.metadata.records import METADATA
from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_change, updated
from plait.intent.errors import NotFound
from plait.intent.objects import InProject
from plait.model.codec import encode
from plait.model.entities import Port
from plait.store.api import Delete, Put
from plait.store.reads import read_object


class GuestMetadata(InProject):
    """The metadata of the ports of one project."""

    async def get(self, ref: str) -> Metadata:
        """Return the metadata of a port. Raises NotFound if the port has none, or does not exist."""
        port, _ = await self._resolve(Port, ref)
        found, _ = await read_object(self.store, Metadata, METADATA.key(port.id))
        if found is None:
            raise NotFound(f"port {ref!r} has no metadata", f"'plait metadata set {ref}' gives it some")
        return found

    async def set(self, ref: str, **settings: Unpack[MetadataSettings]) -> Metadata:
        """Change the given fields; the port's host then serves the guest. Raises NotFound, Invalid."""

        async def make(failed: Failed) -> Plan[Metadata]:
            port, revision = await self._resolve(Port, ref)
            before, unchanged = await read_object(self.store, Metadata, METADATA.key(port.id))
            after = msgspec.structs.replace(before or Metadata(port=port.id), **settings)
            marked = msgspec.structs.replace(port, has_metadata=True)
            compares, writes = updated(port, marked, revision)
            return Plan(after, (*compares, unchanged), (*writes, Put(unchanged.key, encode(after))))

        return await carry_out(self.store, make, f"metadata of port {ref!r}")

    async def unset(self, ref: str) -> Port:
        """Remove all metadata of a port: its host serves the guest no more. Raises NotFound (port)."""

        async def make(failed: Failed) -> Plan[Port]:
            port, revision = await self._resolve(Port, ref)
            after = msgspec.structs.replace(port, has_metadata=False)
            return plan_change(port, after, revision, writes=[Delete(METADATA.key(port.id))])

        return await carry_out(self.store, make, f"metadata of port {ref!r}")
