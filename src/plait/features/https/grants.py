"""The HTTP routes that a confined host may declare: those of its granted sites, for its own containers."""

from collections.abc import Iterable, Mapping

from plait.cluster.confinement.commit import Commit, SiteRules
from plait.features.https.model import PLAIN, HttpRoute, deployed_at
from plait.features.https.records import ROUTE, hostname_claim
from plait.model.services import Service
from plait.store import keys

_LABEL = "plait.http"


async def _check(commit: Commit, before: HttpRoute | None, after: HttpRoute | None) -> None:
    """The core has accepted the removal of a container already, so this is the label of one container."""
    if after is None and before is not None and before.containers and await _is_its_alone(commit, before):
        return
    if after is None or (service := await commit.after.find(Service, keys.service(after.service))) is None:
        raise commit.refusal("remove a site")
    action = f"change site {after.name!r} in this way"
    grant = await commit.grant_in(service.network, after.project)
    for site in sorted(
        {after.name, *after.claimed_redirects - (before.claimed_redirects if before else set())}
    ):
        if site not in grant.sites:
            raise await commit.lacking(service.network, "site", site)
        for claim in (await commit.before.below(hostname_claim(f"{site}/"))).values():
            path = await commit.before.find(HttpRoute, ROUTE.key(claim.decode()))
            commit.require(path is None or (path.project, site) == (after.project, after.name), action)
    commit.require(service.id in commit.rights.in_network(service.network).services, action)
    own = (await commit.after.peek_below(keys.bound.prefix(commit.host))).keys() & after.containers
    former = before or HttpRoute(
        id=after.id, name=after.name, service=service.id, project=after.project, is_declared=True
    )
    asked = after.asked_ports if former.is_declared else dict.fromkeys(own, former.port)
    labels = dict(after.labelled)
    declared = list[HttpRoute]()
    for id in own:
        port, options = await commit.own_port(id), labels.get(id, PLAIN)
        joined = former.with_containers(former.asked_ports | {id: asked[id]}).with_label(id, options)
        held = joined.held_by(deployed_at(port.workload, commit.host), options)
        declared += joined, held.nested_since(before)
    commit.require(after in declared, action)
    is_shared = not await _is_its_alone(commit, former)
    added = {options for id, options in labels.items() if (id, options) not in former.labelled}
    if is_shared and added - {former.options}:
        raise commit.refusal(
            f"change the options of site {after.name!r}", "deploy them on its other hosts first"
        )


async def _is_its_alone(commit: Commit, route: HttpRoute) -> bool:
    """Whether labels have created a route, and all its containers are the host's, running or not."""
    owned = [await commit.owns(id) for id in route.containers]
    is_held_here = all(workload.endswith(f"@{commit.host}") for workload in route.workloads)
    return route.is_declared and all(owned) and is_held_here and bool(route.workloads or not route.held)


def _of_labels(labels: Mapping[str, str]) -> Iterable[str]:
    from plait.features.https.label import parse, parse_options  # Managers need no frontend.

    return (*parse(labels[_LABEL]), *parse_options(labels).redirects) if _LABEL in labels else ()


RULES = SiteRules(HttpRoute, _LABEL, _check, lambda route: (route.name, *route.claimed_redirects), _of_labels)
