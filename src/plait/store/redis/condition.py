"""Settings and states of a Redis server that endanger Plait's data."""

from collections.abc import Iterator, Mapping

from plait.store.api import StoreError, StoreUnavailable

NEARLY_FULL = 0.8


def fields(info: bytes) -> dict[str, str]:
    """Parse the answer to INFO."""
    return dict(line.split(":", 1) for line in info.decode(errors="replace").splitlines() if ":" in line)


def require_master(info: Mapping[str, str]) -> None:
    """Raise StoreError for a server that can't hold the store, StoreUnavailable for a replica."""
    mode, version = info.get("redis_mode") or info.get("server_mode"), info["redis_version"]
    if mode == "sentinel":
        raise StoreError("it is a Sentinel", "add ?sentinel= and the master's name to the store's URL")
    if mode == "cluster":
        raise StoreError("it runs in cluster mode", "use a master with replicas and Sentinel")
    if int(version.partition(".")[0]) < 7:
        raise StoreError(f"it has version {version}", "use Redis 7 or newer, or Valkey")
    if info["role"] != "master":
        raise StoreUnavailable("it is a replica")


def problems(info: Mapping[str, str], *, awaited_replicas: int) -> Iterator[str]:
    """Yield each problem with its remedy. `info` has INFO's fields, and `appendfsync` if that is known."""
    if info.get("aof_enabled") == "0":
        yield "a restart loses commits: set appendonly yes"
    elif info.get("appendfsync", "always") != "always":
        yield "a power cut loses commits: set appendfsync always"
    if "err" in (info.get("aof_last_write_status"), info.get("rdb_last_bgsave_status")):
        yield "it can't write to its disk: free some space"
    used, most = int(info["used_memory"]), int(info.get("maxmemory", 0))
    if info.get("maxmemory_policy", "").startswith("allkeys"):
        yield "it may evict Plait's keys: set maxmemory-policy noeviction"
    if 0 < NEARLY_FULL * most < used:
        yield f"it uses {used >> 20} of at most {most >> 20} MiB: raise maxmemory"
    replicas = int(info["connected_slaves"])
    if replicas < awaited_replicas:
        yield f"commits wait for {awaited_replicas} replicas, and it has {replicas}: start the others"
    elif replicas and not awaited_replicas:
        yield "a failover loses commits, because none waits for a replica: add ?replicas=1 to the store's URL"
