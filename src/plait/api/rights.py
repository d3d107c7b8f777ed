"""The rights of each role.

Rule 1: an admin may do everything, and a reader changes nothing.
Rule 2: a token of one project uses only that project's resources.
Rule 3: a member can't reach beyond its project by a setting, such as a port on a host's own device.

Rule 3 is checked on the records of each commit, so it holds for every command and for files alike.
"""

from collections.abc import Collection, Iterator

from plait.api.access.audit import Edit
from plait.api.access.tokens import Caller, Role
from plait.api.hooks import FEATURE_API
from plait.api.problems import Forbidden
from plait.api.resource import Resource
from plait.model.entities import Network, Port, Subnet
from plait.model.numbers import Space
from plait.model.routing.external import Publication, ReservedPorts
from plait.model.routing.routers import Router

_ASK = "ask an admin"


def check_call(caller: Caller, resource: Resource, project: str | None) -> None:
    """Raise Forbidden unless `caller` may use `resource` in `project`; None stands for all projects."""
    if caller.role is Role.ADMIN:
        return
    if resource.is_secret or not (resource.is_safe or resource.is_of_project):
        raise Forbidden(
            f"'plait {resource.command}' is for admins, token {caller.name!r} is a {caller.role}", _ASK
        )
    check = check_project if resource.is_safe else check_writer
    check(caller, project if resource.is_of_project else None)


def check_writer(caller: Caller, project: str | None) -> None:
    """Raise Forbidden unless `caller` may change `project`."""
    if caller.role is Role.READER:
        raise Forbidden(f"token {caller.name!r} may only read", f"{_ASK} for a member's token")
    if caller.role is not Role.ADMIN:
        check_project(caller, project)


def check_project(caller: Caller, project: str | None) -> None:
    """Raise Forbidden unless `caller` may see `project`; None stands for the whole cluster."""
    if caller.project not in (None, project):
        wanted = "the whole cluster" if project is None else f"project {project!r}"
        raise Forbidden(f"token {caller.name!r} is for project {caller.project!r}, not for {wanted}", _ASK)


def check_edit(project: str, edit: Edit, *, external: Collection[str], vnis: Space) -> None:
    """Raise Forbidden unless a member of `project` may make `edit`.

    `external`: the ids of the networks on physical ones. `vnis`: the numbers that are given without asking.
    """
    if any(getattr(each, "project", project) != project for each in (edit.before, edit.after)):
        raise Forbidden(f"the request would change another project's {edit.thing.kind}", _ASK)
    for what in _privileges(edit, external, vnis):
        name = f" {edit.thing.name!r}" if hasattr(edit.thing, "name") else ""
        raise Forbidden(f"a member may not {what} ({edit.thing.kind}{name})", f"leave that out, or {_ASK}")


def check_publication(publication: Publication, reserved: ReservedPorts) -> None:
    """Raise Forbidden unless a member may publish this port on the host uplink."""
    number = publication.public_number
    if reserved.has_number(publication):
        remedy = f"choose one outside of {', '.join(reserved.texts)}, or {_ASK}"
        raise Forbidden(f"a member may not publish the hosts' reserved port {number}", remedy)
    if reserved.has_address(publication):
        remedy = f"name a host and one of its other addresses to listen on, or {_ASK}"
        raise Forbidden(f"a member may not take port {number} of the hosts' loopback", remedy)


def _privileges(edit: Edit, external: Collection[str], vnis: Space) -> Iterator[str]:
    """Yield the parts of an edit that only an admin may make."""
    match thing := edit.thing:
        case Network() if thing.physical is not None or thing.id in external:
            yield "create, change or delete a network on a physical network"
        case Network() if edit.sets("is_host_routed", "reaches_metadata"):
            yield "route a network to the hosts, or to their cloud's metadata service"
        case Subnet() if thing.network in external:
            yield "create, change or delete a subnet of a physical network"
        case Network() | Router() if edit.sets("import_targets", "export_targets"):
            yield "set route targets"
        case _ if edit.sets("vni") and thing.vni not in vnis:
            yield f"choose a VNI outside of {vnis.first} to {vnis.last}"
        case Router(gateway=gateway) if (
            edit.sets("gateway") and gateway and (gateway.hosts or not gateway.snat)
        ):
            yield "choose gateway hosts or turn SNAT off"
        # A subport is on the host of its parent.
        case Port() if edit.sets("device", "is_bare_metal") or (edit.sets("host") and thing.parent is None):
            yield "put a port on a host or a device"
        case Port() if thing.network in external and edit.after is not None:
            is_opened = edit.changes("security") and not thing.security
            is_opened |= edit.changes("has_unknown_addresses") and thing.has_unknown_addresses
            if edit.sets("address_pairs") or is_opened:
                yield "let a port send from other addresses on a physical network"
    for each in FEATURE_API:
        yield from each.privileges(edit)
