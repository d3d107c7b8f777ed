"""The intent API of all frontends: it checks a request, claims names and addresses, and commits once.

intent.py  all operations as one object; frontends call it
exports.py the types in its signatures, which this package exports

connectivity.py  the objects of a connectivity test
paging.py        one page of a list, read from an index

networks/  networks, subnets, rate limits
services/  load balancers
policy/    security groups, rules, connected pairs
routing/   routers, with all that decides where they send packets
cluster/   hosts, and the rest that belongs to no project
external/  floating IPs, published ports, hosts' SNAT addresses
ports/     ports: their requests, creation, deletion and state
objects.py finding and changing any object of a project
lookup/    reading objects from the store
commit/    how a change is planned and committed

Imports go down this list only; `make lint` holds that.
"""

from importlib import import_module
from typing import Any

from plait.intent.errors import Ambiguous, Clash, Full, IntentError, InUse, NotFound, NotUp, Stale, Taken
from plait.intent.exports import MODULES
from plait.intent.intent import Intent
from plait.intent.ports.port_spec import PortSpec
from plait.store import keys
from plait.store.api import Store

__all__ = [
    "Ambiguous",
    "Clash",
    "Full",
    "InUse",
    "Intent",
    "IntentError",
    "NotFound",
    "NotUp",
    "PortSpec",
    "Stale",
    "Store",
    "Taken",
    "audit",
]
__all__ += list(MODULES)


def __getattr__(name: str) -> Any:
    if name not in MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(MODULES[name]), name)


async def audit(store: Store) -> list[str]:
    """Return all faults of the store, one line each; reads the whole store, at one revision."""
    # The audit knows every kind of record, and is the only one to need them all.
    from plait.intent.commit.faults import find_faults

    return list(find_faults((await store.snapshot(keys.ROOT)).items))
