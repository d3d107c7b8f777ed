"""The keys that managers, members and confined hosts may read and write. `roles.py` gives them to etcd."""

from plait.store import keys

OF_MANAGERS = (
    keys.CLUSTER,
    keys.ADMITTED,
    keys.POOL,
    keys.ROOT + "api/",
    keys.ROOT + "bgp/",
    keys.SECRETS,
    keys.REKEY,
    keys.ROOT + "observation/",
    keys.SEALED,
    keys.ETCD_RESTART,
)
"""Prefixes that only managers write."""
_PRESENCE = (keys.HOSTS, keys.HEALTH, keys.WRITTEN, keys.HELD)
_FOLDER_PER_HOST = (keys.STATUSES, keys.ANNOUNCED, keys.OBSERVED, keys.HOST_REPORTS, keys.CONTAINER_RECORDS)
OF_HOSTS = (*_PRESENCE, keys.MESH, *_FOLDER_PER_HOST, keys.REACH)
"""Prefixes of the hosts' records. Managers write `reach/` for the members (`reports.py`)."""
METADATA, ROUTES = keys.annex.prefix("metadata"), keys.ROOT + "http-route/"
PARTLY_HIDDEN = (keys.CONTAINER_RECORDS, METADATA, ROUTES)
HIDDEN = (*PARTLY_HIDDEN, keys.SECRETS)
"""Prefixes that a confined host can't read. A manager gives it its own part (`confinement/disclosure.py`)."""


def spans_hidden(prefix: str) -> bool:
    """Whether a prefix has a whole hidden range, and further keys."""
    return any(hidden.startswith(prefix) and hidden != prefix for hidden in HIDDEN)


def own_folders(host: str) -> tuple[str, ...]:
    return tuple(f"{prefix}{host}/" for prefix in _FOLDER_PER_HOST)


def member_keys(host: str) -> tuple[str, ...]:
    return *(prefix + host for prefix in _PRESENCE), keys.mesh_host(host)


def confined_keys(host: str) -> tuple[str, ...]:
    return *(prefix + host for prefix in _PRESENCE), keys.epoch(host), keys.accepted(host)


def is_own(host: str, key: str) -> bool:
    """Whether a host writes a key without a manager, even if it is confined."""
    return key in confined_keys(host) or key.startswith(own_folders(host))
