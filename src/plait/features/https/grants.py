"""The HTTP routes that a confined host may declare: those of its granted sites, for its own containers."""

from collections.abc import Iterable, Mapping

from plait.cluster.confinement.commit import Commit, SiteRules
from plait.features.https.model import PLAIN, HttpRoute
from plait.features.https.records import ROUTE, hostname_claim
from plait.model.services import Service
from plait.store import keys

_LABEL = "plait.http"


async def _check(commit: Commit, before: HttpRoute | None, after: HttpRoute | None) -> None:
    """The core has accepted the removal of a container already, so this is the label of one container."""
    if after is None or (service := await commit.after.find(Service, keys.service(after.service))) is None:
        raise commit.refusal("remove a site")
    action = f"change site {after.name!r} in this way"
    grant = await commit.grant_in(service.network, after.project)
    for site in sorted(
        {after.name, *after.claimed_redirects - (before.claimed_redirects if before else set())}
    ):
        if site not in grant.sites:
            raise await commit.lacking(service.network, "site", site)
        for id in (await commit.before.below(hostname_claim(f"{site}/"))).values():
            path = await commit.before.find(HttpRoute, ROUTE.key(id.decode()))
            commit.require(path is None or (path.project, site) == (after.project, after.name), action)
    commit.require(service.id in commit.rights.in_network(service.network).services, action)
    own = (await commit.after.peek_below(keys.bound.prefix(commit.host))).keys() & after.containers
    former = before or HttpRoute(
        id=after.id, name=after.name, service=service.id, project=after.project, is_declared=True
    )
    asked = after.asked_ports if former.is_declared else dict.fromkeys(own, former.port)
    labels = dict(after.labelled)
    declared = (
        former.with_containers(former.asked_ports | {id: asked[id]}).with_label(id, labels.get(id, PLAIN))
        for id in own
    )
    commit.require(after in declared, action)
    is_shared = not former.is_declared or not own.issuperset(former.containers)
    added = {options for id, options in labels.items() if (id, options) not in former.labelled}
    if is_shared and added - {former.options}:
        raise commit.refusal(
            f"change the options of site {after.name!r}", "deploy them on its other hosts first"
        )


def _of_labels(labels: Mapping[str, str]) -> Iterable[str]:
    from plait.features.https.label import parse, parse_options  # Managers need no frontend.

    return (*parse(labels[_LABEL]), *parse_options(labels).redirects) if _LABEL in labels else ()


RULES = SiteRules(HttpRoute, _LABEL, _check, lambda route: (route.name, *route.claimed_redirects), _of_labels)
