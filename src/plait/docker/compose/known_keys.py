"""The keys of Compose's model that Plait has judged, and the search for others. Pure.

`client.py` reads the keys that start a container, mount something or tie services together. The others change
nothing for a move: `develop`, `post_start` and `pre_stop` act inside a service's container, secrets and
configs are read-only, and each host's Compose provides `models` and `use_api_socket` by itself.

A later Compose will have further keys. Most will be settings of a container, so only a key whose name or
value has the words of a container or a mount is reported.

Source: the names in compose-go 2.18.0, schema/compose-spec.json. A test compares them with a real Compose.
"""

import re
from collections.abc import Collection, Iterator, Mapping

_CONTAINER = """
    annotations blkio_config cap_add cap_drop cgroup cgroup_parent command configs cpu_count cpu_percent
    cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpus cpuset credential_spec
    device_cgroup_rules devices dns dns_opt dns_search domainname entrypoint env_file environment extra_hosts
    gpus group_add hostname image init ipc isolation label_file labels logging mac_address mem_limit
    mem_reservation mem_swappiness memswap_limit models network_mode networks oom_kill_disable oom_score_adj
    pid pids_limit platform privileged pull_policy pull_refresh_after read_only runtime secrets security_opt
    shm_size stop_grace_period stop_signal storage_opt sysctls tmpfs ulimits umask use_api_socket user
    userns_mode uts volumes volumes_from working_dir
"""
_WORKLOAD = f"{_CONTAINER} build depends_on expose extends healthcheck ports profiles stdin_open tty"
_KEYS = {
    "project": "configs include jobs models name networks secrets services version volumes",
    "service": f"""{_WORKLOAD} attach container_name deploy develop external_links links post_start pre_start
        pre_stop provider restart scale""",
    "job": f"{_WORKLOAD} triggers",
    "triggers": "manual schedule",
    "hook": f"{_CONTAINER} per_replica",
    "command": "command environment privileged user working_dir",
    "provider": "options type",
    "deploy": """endpoint_mode labels mode placement replicas resources restart_policy rollback_config
        update_config""",
    "mount": "bind consistency image read_only source target tmpfs type volume",
    "volume": "driver driver_opts external labels name",
    "model": "context_size model name runtime_flags",
}
KEYS = {kind: frozenset(keys.split()) for kind, keys in _KEYS.items()}
"""By the kind of a part of the model."""
PARTS = {
    "project": {"services": "service", "jobs": "job", "volumes": "volume", "models": "model"},
    "service": {
        "volumes": "mount",
        "pre_start": "hook",
        "post_start": "command",
        "pre_stop": "command",
        "provider": "provider",
        "deploy": "deploy",
    },
    "job": {"volumes": "mount", "triggers": "triggers"},
    "hook": {"volumes": "mount"},
}
"""By kind and key, the kind of the inner parts. The project has them by name, the others alone or listed."""
MOUNT_TYPES = frozenset(("bind", "cluster", "image", "npipe", "tmpfs", "volume"))

_TELLING = re.compile(
    r"(.+_)?(image|build|command|entrypoint|provider|container|sidecar|job|hook|volume|mount|bind)s?(_from)?"
)
"""The name of a key that holds a container or a mount, by its last word."""


def unknown_parts(printed: Mapping[str, object]) -> list[str]:
    """Return the paths of the unknown parts of a printed project that may start a container or mount."""
    volumes = printed.get("volumes")
    return list(_unknown(printed, "project", "", volumes if isinstance(volumes, dict) else ()))


def _unknown(part: Mapping[str, object], kind: str, path: str, volumes: Collection[str]) -> Iterator[str]:
    if kind == "mount" and part.get("type") not in MOUNT_TYPES:
        yield f"{path}type: {part.get('type')}"
    for key, value in part.items():
        if inner := PARTS.get(kind, {}).get(key):
            for name, one in _items(value, is_named=kind == "project"):
                yield from _unknown(one, inner, f"{path}{key}{name}.", volumes)
        elif key in KEYS[kind] or key.startswith("x-"):
            continue
        elif kind == "triggers" or _may_act(key, value, volumes):  # Any trigger starts a container.
            yield path + key


def _items(value: object, *, is_named: bool) -> list[tuple[str, Mapping[str, object]]]:
    named: list[tuple[str, object]] = [("", value)]
    if isinstance(value, list):
        named = [(f"[{number}]", one) for number, one in enumerate(value)]
    elif isinstance(value, dict) and is_named:
        named = [(f".{name}", one) for name, one in value.items()]
    return [(name, one) for name, one in named if isinstance(one, dict)]


def _may_act(key: str, value: object, volumes: Collection[str]) -> bool:
    """A flag or a number names neither an image nor a source."""
    if key.startswith("x-") or not (value and isinstance(value, str | list | dict)):
        return False
    if _TELLING.fullmatch(key):
        return True
    if isinstance(value, str):
        source, _, target = value.partition(":")
        return target.startswith("/") and (source in volumes or source.startswith(("/", ".")))
    if isinstance(value, list):
        return any(_may_act("", one, volumes) for one in value)
    return {"source", "target"} <= value.keys() or any(_may_act(*item, volumes) for item in value.items())
