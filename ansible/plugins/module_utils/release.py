"""Judges the containers of a deployment by the JSON of `docker inspect`. Pure."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any

Container = Mapping[str, Any]

STEADY_S = 5
"""A container that crashes also runs for a moment."""
RESTARTS_S = 30
"""For this long, a container may restart, such as while its database starts."""


def _run(container: Container) -> tuple[str, str]:
    return container["Id"], container["State"]["StartedAt"]


def _health(container: Container) -> str:
    return (container["State"].get("Health") or {}).get("Status", "")


def deployed(present: Iterable[Container], name: str, services: Collection[str]) -> list[Container]:
    """Return the containers of these services, without those of `docker compose run`."""
    return [
        container
        for container in present
        if (labels := container["Config"]["Labels"] or {}).get("com.docker.compose.project") == name
        and labels.get("com.docker.compose.service") in services
        and labels.get("com.docker.compose.oneoff") != "True"
    ]


def fault(container: Container) -> str:
    """Return what is wrong with a container; "" if nothing is. A job may have ended with status 0."""
    state = container["State"]
    if state["Status"] == "restarting":
        return "keeps restarting"
    if state["Status"] == "running":
        return "is unhealthy" if _health(container) == "unhealthy" else ""
    return f"has exited with status {state['ExitCode']}" if state["ExitCode"] else ""


def faults(containers: Iterable[Container]) -> dict[str, str]:
    return {container["Name"].lstrip("/"): fault(container) for container in containers if fault(container)}


def await_steady(looks: Iterable[tuple[float, Sequence[Container]]]) -> dict[str, str]:
    """Return the faults by container; none once all are steady. `looks`: the seconds, and the containers."""
    runs, steady_since = None, 0.0
    for now, containers in looks:
        restarted = _names(containers, lambda one: one["State"]["Status"] == "restarting")
        if runs is not None:
            restarted |= _names(containers, lambda one, runs=runs: _run(one) not in runs)
        runs = {_run(container) for container in containers}
        failed = {name: text for name, text in faults(containers).items() if name not in restarted}
        if failed or (restarted and now >= RESTARTS_S):
            return failed | dict.fromkeys(sorted(restarted), "keeps restarting")
        if restarted:
            steady_since = now
        starting = _names(containers, lambda one: one["State"]["Running"] and _health(one) == "starting")
        if now - steady_since >= STEADY_S and not starting:
            break
    return {}


def _names(containers: Iterable[Container], is_chosen: Callable[..., bool]) -> set[str]:
    return {container["Name"].lstrip("/") for container in containers if is_chosen(container)}
