"""Checking files without a store: they are planned for an empty project in memory.

The hosts that the files name and the host uplink are taken to exist. Other projects can't be known, so the
objects that refer to them are only read.
"""

from collections.abc import Iterator, Sequence

from plait.fields.table import fields_of
from plait.intent import Intent
from plait.manifest.applying import Application
from plait.manifest.kinds.objects import HOST_UPLINK, Object
from plait.manifest.kinds.outside import FloatingObject, PublishedObject
from plait.manifest.plan.changes import Report
from plait.manifest.text.reading import Blank, Statement
from plait.model import host_uplink
from plait.model.entities import MAX_VNI
from plait.store.memory import MemoryStore


async def validate(read: Sequence[Statement | Blank], project: str) -> Report:
    """Return the report of creating the objects of files. Raises Misstated."""
    statements = [each for each in read if isinstance(each, Statement)]
    intent = Intent(MemoryStore(), project=project)
    for host in sorted({host for each in statements for host in _hosts(each.object)}):
        await intent.hosts.create(host)
    await Intent(intent.store, project=host_uplink.PROJECT).networks.create(
        host_uplink.NAME,
        vni=MAX_VNI,
        subnets=tuple(host_uplink.SUBNETS.values()),
        physical=host_uplink.PHYSICAL,
    )
    has_foreign_address = any(
        isinstance(each.object, FloatingObject) and _is_foreign(each.object) for each in statements
    )
    checked: list[Statement] = []
    unchecked: list[Statement] = []
    for each in statements:
        is_at_foreign = (
            has_foreign_address and isinstance(each.object, PublishedObject) and each.object.address
        )
        (unchecked if is_at_foreign or _is_foreign(each.object) else checked).append(each)
    report = (await Application(intent, checked).plan()).report
    report["warnings"] += (
        f"{each.place}: this depends on another project, so only 'plait diff' can check it"
        for each in unchecked
    )
    return report


def _hosts(thing: Object) -> Iterator[str]:
    yield from filter(None, (getattr(thing, "host", None), *getattr(thing, "via_hosts", ())))


def _is_foreign(thing: Object) -> bool:
    values = (getattr(thing, each.attribute) for each in fields_of(type(thing)).values() if each.refers_to)
    return any(isinstance(each, str) and "/" in each and each != HOST_UPLINK for each in values)
