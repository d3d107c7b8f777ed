"""The hosts and applications whose maintenance covers a problem. Pure.

For example, a service has two dead backends, so its problem has two causes. The first is a container of shop
on h1, which has the scopes "host:h1" and "application:shop". Maintenance has to cover a scope of each cause.
"""

from plait.model.entities import DEFAULT_PROJECT, Port, Problem

Cause = tuple[str, ...]
HOST, APPLICATION = "host", "application"


def host_scope(host: str) -> str:
    return f"{HOST}:{host}"


def application_scope(project: str | None, name: str) -> str:
    return (
        f"{APPLICATION}:{name}" if project in (None, DEFAULT_PROJECT) else f"{APPLICATION}:{project}/{name}"
    )


def on_hosts(*hosts: str | None) -> Cause:
    """Return a cause that the maintenance of any of these hosts covers."""
    return tuple(host_scope(host) for host in hosts if host)


def in_workload(project: str, workload: str | None, host: str | None) -> Cause:
    """Return the cause that lies in a container with this `Port.workload`."""
    application, _, service = (workload or "").partition("/")
    return (*on_hosts(host), application_scope(project, application)) if service else on_hosts(host)


def at_port(port: Port | None) -> Cause:
    return () if port is None else in_workload(port.project, port.workload, port.host)


def causes_of(problem: Problem) -> list[Cause]:
    """Return at least one cause. The problem's own object and its reporter are scopes of each."""
    own = on_hosts(problem.seen_by)
    if problem.kind in (HOST, "path"):
        own += on_hosts(problem.name, problem.peer)
    elif problem.kind == APPLICATION:
        own += (application_scope(problem.project, problem.name),)
    return [(*own, *cause) for cause in problem.causes] or [own]
