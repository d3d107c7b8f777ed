"""Plugging in a container of podman or of a CNI runtime, which name all its settings in one call.

Unlike Docker's, such a container is refused if one of its labels is, and then nothing is left of it.
"""

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.frontends.attachment_spec import Attached, AttachmentSpec, Veth
from plait.frontends.attachments import Attachments
from plait.frontends.engines.containers import Container, ContainerEndpoint, Member, free_names
from plait.frontends.engines.labels import ContainerSettings
from plait.model.entities import Network
from plait.model.security.restrictions import overlaid


async def network_of(site: Site, wanted: AttachmentSpec) -> Network:
    """Return a container's network. Only its first use needs the store. Raises NotFound, StoreError."""
    if wanted.port.pod is not None:
        return await site.transact(wanted.project, lambda intent: intent.networks.get(wanted.port.network))
    return await site.own.use_network(wanted.project, wanted.port.network)


def without_aliases(wanted: AttachmentSpec) -> AttachmentSpec:
    """Return the attachment of a hook, whose aliases would give it the clients of its service."""
    return replace(wanted, port=replace(wanted.port, aliases=()))


async def attach(
    site: Site, attachments: Attachments, key: str, wanted: AttachmentSpec, settings: ContainerSettings
) -> Attached:
    """Plug a container in, filtered from its first packet on. Raises as `Attachments.attach`."""
    if wanted.port.pod is not None:
        return await attachments.attach(key, wanted)  # Kubernetes' controller opens its port in the store.
    own, reconciler = site.own, attachments.containers
    network = await network_of(site, wanted)
    settings = replace(settings, groups=(*wanted.port.groups, *settings.groups))
    await reconciler.provide_groups(wanted.project, settings)
    facts = reconciler.facts(wanted.project, network.id)
    labelled = facts.groups_asked(settings)
    name = next(iter(wanted.port.aliases), "")
    former_names = reconciler.restrictions.note_start(settings, name)
    restrictions = facts.restrictions(name, settings.workload, former_names)
    spec = replace(
        wanted.port,
        groups=tuple(sorted(labelled | restrictions.groups)),
        enabled=wanted.port.enabled and not restrictions.is_disabled,
        qos=overlaid(wanted.port.qos, restrictions.qos),
        aliases=free_names(wanted.port.aliases, facts, settings),
        workload=settings.workload,
        former_names=former_names,
        labelled=tuple(sorted(labelled)) if settings.workload else (),
    )
    namespace = wanted.link.namespace if isinstance(wanted.link, Veth) else None
    with reconciler.starting(namespace or key, wanted, network, settings):
        attached = await attachments.attach(key, replace(wanted, port=spec, is_owned=True))
    port, id = attached.port, attached.port.namespace or key
    reconciler.restrictions.note_given(port.id, restrictions)
    member = Member(name=name or port.name)
    new = Container(id=id, members=(member,), workload=settings.workload, namespace=port.namespace or "")
    known = reconciler.containers.get(id, new)
    new = replace(new, foreign_networks=known.foreign_networks, has_foreign_egress=known.has_foreign_egress)
    others = (other for other in known.endpoints if other.port != port.id and own.records.port(other.port))
    endpoint = ContainerEndpoint(port=port.id, project=port.project, network=network.id, options=settings)
    try:
        refusals = await reconciler.put(replace(new, endpoints=(*others, endpoint)))
        for error in (refusals or await reconciler.shared(id)).values():
            raise error
    except BaseException:
        await attachments.detach(key)
        raise
    return attached
