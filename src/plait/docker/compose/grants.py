"""The grant that a service of Compose needs, and the move on a confined host, which can't grant itself."""

from collections.abc import Mapping
from contextlib import suppress

from msgspec.structs import replace

from plait.cluster.confinement.commit import SITE_RULES
from plait.docker.compose.client import Config
from plait.frontends.engines import labels
from plait.intent.domain_groups import group_name
from plait.model.checks import Invalid
from plait.model.cluster.grants import Grant, joined, published_entries
from plait.model.cluster.membership import Admission
from plait.model.compose.applications import Application
from plait.model.compose.service_data import GUIDE, ServiceData
from plait.model.engines import traefik
from plait.model.entities import DEFAULT_PROJECT
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_object

_TRAEFIK_ALIAS = "traefik-" + 16 * "?"
"""Any `TraefikLabels.alias`, because that also depends on the image."""


def of_labels(given: Mapping[str, str]) -> Grant:
    """Return the load balancers, sites and domains that labels need. Raises Invalid."""
    settings, domains = labels.read(given), labels.read_domains(given)
    words = (word for label in labels.DOMAINS for word in given.get(label, "").replace(",", " ").split())
    return Grant(
        names=(_TRAEFIK_ALIAS,) if traefik.is_enabled(given) else (),
        groups=(group_name(domains),) if domains else (),
        domains=(",".join(sorted(words)),) if domains else (),
        services=tuple(sorted(labels.service_names(settings))),
        sites=tuple(site for rules in SITE_RULES for site in rules.of_labels(given)),
        published=tuple(
            entry
            for at in settings.published
            if settings.service
            for entry in published_entries(at.number, at.protocol, at.listen)
        ),
    )


def of_service(config: Config, name: str) -> Grant | None:
    """Return all that a service needs besides its networks, its groups and the names that Compose gives."""
    service = config.services[name]
    aliases = (alias for given in service.networks.values() for alias in (given or {}).get("aliases") or ())
    needed = [Grant(names=tuple(filter(None, (service.container_name, service.hostname, *aliases))))]
    guests = [other for other in config.services.values() if other.network_mode == f"service:{name}"]
    with suppress(Invalid):  # The move reports a wrong label.
        needed += (of_labels(member.labels) for member in (service, *guests))
        needed += (Grant(groups=labels.read_groups(guest.labels)) for guest in guests)
    return None if (grant := joined(needed)) == Grant() else grant


async def confined_member(store: Store, host: str) -> Admission | None:
    member, _ = await read_object(store, Admission, keys.admitted(host))
    return member if member and member.is_confined else None


def check_move(member: Admission, stored: Application, wanted: Application) -> None:
    """Raise Invalid unless the stored application grants a confined host all that a move asks for."""
    host, own = member.host, [grant for grant in member.grants or () if grant.project == stored.project]
    for volume in wanted.volumes:
        if volume.is_no_data and not stored.volume_named(volume.name).is_no_data and stored.services:
            raise Invalid(
                f"the confined host {host} can't declare that {volume.name!r} is no data",
                "first run 'plait docker move --only' with these files on a host that is not confined",
            )
    for service in wanted.services:
        known = stored.service_named(service.name)
        is_placed = known is not None and host in known.hosts
        needed = wanted.grant_of(service)
        granted = joined([*own, stored.grant_of(known)]) if known else Grant()
        if known is not None and is_placed != (host in service.hosts):
            place = (
                f"plait application place {stored.name} {service.name} {' '.join(service.hosts) or 'HOST'}"
            )
            remedy = f"run '{place}{stored.project_option}' on another host first"
            if ServiceData(wanted, service.name).is_further_host(host):
                remedy = f"to move its data, see {GUIDE}; for separate copies under one name, {remedy}"
            raise Invalid(f"the confined host {host} can't place service {service.name!r}", remedy)
        if host in service.hosts and (
            missing := replace(needed.without(granted), project=DEFAULT_PROJECT).as_options()
        ):
            raise Invalid(
                f"service {service.name!r} needs more than the confined host {host} is granted ({missing})",
                "first run 'plait docker move' with these files on a host that is not confined",
            )
