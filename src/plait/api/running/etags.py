"""ETag and If-Match (RFC 9110, 13.1.1). The tag of an object is the revision of its main record."""

from dataclasses import dataclass
from typing import Any

from plait.api.running.commits import Versioned, changed_since
from plait.intent import Intent, NotFound
from plait.intent.lookup.listing import external_networks
from plait.intent.lookup.names import record_key
from plait.store import keys
from plait.store.api import ABSENT, KeyAt


@dataclass(frozen=True, slots=True)
class Subject:
    """An object, by the attribute of `Intent` that finds it and a name or id; and the header If-Match."""

    collection: str
    ref: str
    if_match: str


async def versioned(intent: Intent, subject: Subject) -> Versioned:
    """Return a store that follows the subject's revision. Raises NotFound, Changed.

    The revision is read before the command runs, so a tag is never newer than the body that it comes with.
    """
    thing = await _found(intent, subject)
    key = keys.inventory(subject.ref) if subject.collection == "hosts" else record_key(type(thing), thing.id)
    assert key is not None
    item = (await intent.store.get([key])).items.get(key)
    revision = ABSENT if item is None else item.revision
    # A proxy that compresses the answer makes the tag weak. It still names the revision, not the bytes.
    tags = [tag.strip().removeprefix("W/").strip('"') for tag in subject.if_match.split(",")]
    if "*" not in tags and str(revision) not in tags:
        raise changed_since(subject.if_match)
    return Versioned(intent.store, KeyAt(key, revision), is_fenced="*" not in tags)


async def _found(intent: Intent, subject: Subject) -> Any:
    """Return the project's object, or an external network of another project by its id. Raises NotFound."""
    try:
        return await getattr(intent, subject.collection).get(subject.ref)
    except NotFound:
        for each in await external_networks(intent.store) if subject.collection == "networks" else ():
            if each.id == subject.ref:
                return each
        raise
