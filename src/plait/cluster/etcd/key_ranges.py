"""The keys that managers, members and confined hosts may write. `roles.py` gives them to etcd."""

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


def own_folders(host: str) -> tuple[str, ...]:
    return tuple(f"{prefix}{host}/" for prefix in _FOLDER_PER_HOST)


def member_keys(host: str) -> tuple[str, ...]:
    return *(prefix + host for prefix in _PRESENCE), keys.mesh_host(host)


def confined_keys(host: str) -> tuple[str, ...]:
    return *(prefix + host for prefix in _PRESENCE), keys.epoch(host), keys.accepted(host)


def is_own(host: str, key: str) -> bool:
    """Whether a host writes a key without a manager, even if it is confined."""
    return key in confined_keys(host) or key.startswith(own_folders(host))
