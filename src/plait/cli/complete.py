"""Completes names from the store for the shell. After an error it offers none, and prints nothing."""

import os

from plait.cli.session import Session
from plait.store import keys
from plait.store.api import Reader

MOST = 2000
"""The most names that are offered. With more, none is: the shell would complete a prefix of some of them."""

_LISTED_BY = {"address-group": "addresses", "publication": "published"}


def names(session: Session, kind: str, incomplete: str) -> list[str]:
    """Return the names of the networks, subnets, ports or hosts that begin like `incomplete`."""

    async def work(store: Reader) -> list[str]:
        prefix = keys.INVENTORY if kind == "host" else keys.name(kind, session.project, "")
        found = (await store.first(prefix + incomplete, MOST + 1)).items
        return sorted(key.removeprefix(prefix) for key in found) if len(found) <= MOST else []

    try:
        if os.environ.get("PLAIT_SERVER") and not session.store_option:
            from plait.cli.remote.client import listed

            found = listed(_LISTED_BY.get(kind, kind), session.chosen_project)
            return [name for name in found if name.startswith(incomplete)]
        return session.read(work)
    except Exception:
        return []
