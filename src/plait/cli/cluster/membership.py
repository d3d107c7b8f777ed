"""`plait cluster`: which machines are the cluster, and how they prove it."""

import errno
import os
import socket
import time
from collections.abc import Coroutine, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypedDict, TypeVar

import click

from plait.cli import interrupts
from plait.cli.cluster import firewall
from plait.cli.cluster.encryption import encrypt
from plait.cli.declare import examples, refuse_given
from plait.cli.lists import Listing, ListOf, list_options
from plait.cli.rendering.output import Columns, remark
from plait.cli.session import Session, shared_options
from plait.model import checks
from plait.model.mesh import NEW_NETWORK
from plait.store.api import Reader

if TYPE_CHECKING:
    from plait.cluster.files import Files
    from plait.cluster.steps import Step
    from plait.model.membership import Admission

R = TypeVar("R")

DURATIONS = {"m": 60.0, "h": 3600.0, "d": 86400.0}


class AdmittedRow(TypedDict):
    """A member of the cluster, with its certificate and its rights in the store."""

    name: str
    role: str
    state: str
    address: str
    certificate: str
    rights: str


MEMBERS = ListOf(
    AdmittedRow,
    Columns(("name", "role", "state", "address", "certificate", "rights")),
    filters={"state": ("state",), "address": ("address",)},
    states=("alive", "dead"),
    key=("name",),
)


class Duration(click.ParamType[float]):
    """A number with its unit: 30m, 12h, 7d. The value is in seconds."""

    name = "DURATION"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float):
            return value
        text = str(value).strip().lower()
        if not text[:-1].isdecimal() or text[-1:] not in DURATIONS or int(text[:-1]) == 0:
            self.fail(f"{value!r} is no time: write it like 30m, 12h or 7d", param, ctx)
        return int(text[:-1]) * DURATIONS[text[-1]]


_name = click.option("--name", metavar="HOST", help="This host's name [default: the machine's].")
_address = click.option(
    "--address", metavar="IP", help="This host's address for the others [default: that of the default route]."
)
_dry_run = click.option("--dry-run", "is_dry", is_flag=True, help="Only say what would be done.")
_no_docker = click.option(
    "--no-docker", "leaves_docker", is_flag=True, help="Leave out 'plait docker setup' on a host with Docker."
)


@click.group()
def cluster() -> None:
    """Make a cluster of machines, and seal all that passes between them.

    'plait cluster init' on the first host prints the command by which others join. Each command can be
    repeated after it was interrupted: it goes on where it was.
    """


cluster.add_command(encrypt)
cluster.add_command(firewall.firewall)


@cluster.command(epilog=examples("plait cluster init --address 192.0.2.1"))
@shared_options
@_name
@_address
@click.option(
    "--encryption",
    type=click.Choice(["wireguard", "off"]),
    help="Of all that passes between hosts [default: wireguard; off for a cluster that is taken over].",
)
@click.option(
    "--mesh-network",
    metavar="PREFIX",
    help=f"The hosts' addresses inside the encryption, used nowhere else [default: {NEW_NETWORK}].",
)
@_no_docker
@firewall.no_firewall
@_dry_run
@click.pass_obj
def init(
    session: Session,
    name: str | None,
    address: str | None,
    encryption: str | None,
    mesh_network: str | None,
    leaves_docker: bool,
    leaves_firewall: bool,
    is_dry: bool,
) -> None:
    """Make this host the first of a cluster, and a manager: it has the store, and lets others join.

    A store in an etcd without TLS that this host's agent uses so far is taken over, with all networks. Its
    other hosts keep their traffic, and join as new ones do.
    """
    from plait.cli.cluster import mesh_options
    from plait.cluster import docker, options
    from plait.cluster.files import Files
    from plait.cluster.founding import Founder, has_store
    from plait.cluster.starting import MIGRATE, OFF, WIREGUARD

    files = Files()
    if files.is_member and not files.is_manager:
        raise click.ClickException("this host is a member of a cluster: 'plait cluster leave' comes first")
    _check_machine()
    own = _manager_address(files, address, session.store_url)
    before = options.read(files)
    if name and name != before.get("host", name):
        raise click.ClickException(f"this host is the manager {before['host']!r}: leave out --name {name}")
    takes_over = not files.is_member and has_store(session.store_url, own)
    if encryption == WIREGUARD and ((takes_over and ":" not in own) or before.get("encryption") == MIGRATE):
        encryption = MIGRATE  # Hosts that have not joined yet still need plain tunnels.
    founder = Founder(
        files,
        host=name or str(before.get("host") or _hostname()),
        address=own,
        encryption=encryption or str(before.get("encryption") or (OFF if takes_over else WIREGUARD)),
        takes_over=takes_over,
        mesh=mesh_options.for_init(mesh_network, is_new=not files.is_member and not takes_over),
    )
    mesh_options.refuse_overlap(
        founder.host, founder.encryption, founder.mesh, "choose another by --mesh-network"
    )
    with _running(files, "init", is_dry=is_dry):
        _carry_out(founder.steps(), is_dry=is_dry)
        if not leaves_docker:
            _carry_out(docker.setup_steps(_say), is_dry=is_dry)
    own_options = {"host": founder.host, "encryption": founder.encryption, **founder.mesh.as_options()}
    firewall.open_for(own_options if is_dry else {}, is_manager=True, is_dry=is_dry, is_left=leaves_firewall)
    if is_dry:
        firewall.say_ports(own_options)
    else:
        _invite(session, own, lasts_s=DURATIONS["d"], uses=None, for_managers=False)


@cluster.command(epilog=examples('plait cluster join "$TOKEN"'))
@shared_options
@click.argument("token")
@_name
@_address
@_no_docker
@firewall.no_firewall
@_dry_run
@click.pass_obj
def join(
    session: Session,
    token: str,
    name: str | None,
    address: str | None,
    leaves_docker: bool,
    leaves_firewall: bool,
    is_dry: bool,
) -> None:
    """Make this host a member of the cluster that TOKEN is for ('plait cluster token' on a manager).

    A member learns the managers' addresses from TOKEN, after 'plait cluster set-address' on the only one.
    """
    from plait.cli.cluster import mesh_options
    from plait.cluster import docker, joining, options, starting, tokens
    from plait.cluster.files import Files
    from plait.cluster.managing import NewManager, is_promotion_due
    from plait.cluster.readdressing import follow_managers

    address = address and str(checks.ip(address))
    files, host, read = Files(), name or _hostname(), tokens.parse(token)
    if files.is_member and not joining.is_of(files, read):
        raise click.ClickException(
            "this host is a member of another cluster: 'plait cluster leave' comes first"
        )
    if files.is_manager and not files.is_member:
        raise click.ClickException(
            "'plait cluster init' has not finished on this host: 'plait cluster leave' comes first"
        )
    _check_machine()
    with _running(files, "join", is_dry=is_dry):
        if files.is_member:
            if not is_dry:
                _run(follow_managers(files, read))
            host, may_manage = _member_name(files), _run(is_promotion_due(files, read.secret))
            _carry_out([starting.start_agent()], is_dry=is_dry)
        else:
            _say(f"{'would ' if is_dry else ''}ask {read.address} to let host {host!r} in")
            if is_dry:
                return
            admitted = _run(joining.join(files, read, host))
            may_manage = admitted.may_manage
            mesh = options.MeshOptions(admitted.mesh_port, admitted.mesh_network)
            mesh_options.refuse_overlap(
                host, admitted.encryption, mesh, "remove that route, then repeat this"
            )
            _carry_out(
                starting.as_member(files, host, admitted.managers, admitted.encryption, address, mesh=mesh)
            )
        if not leaves_docker:
            _carry_out(docker.setup_steps(_say), is_dry=is_dry)
        is_manager = may_manage or files.is_manager
        firewall.open_for({}, is_manager=is_manager, is_dry=is_dry, is_left=leaves_firewall)
        firewall.say_ports({})
        if may_manage:
            own = _manager_address(files, address, options.read(files)["store"])
            _carry_out(NewManager(files, host, own, read.secret).steps(), is_dry=is_dry)
    session.printer.name({"name": host})


@cluster.command(epilog=examples("plait cluster token --lasts 1h --uses 3"))
@shared_options
@click.option(
    "--manager", "for_managers", is_flag=True, help="Also admits managers: keep it like a password."
)
@click.option(
    "--lasts",
    "lasts_s",
    type=Duration(),
    default="1d",
    show_default=True,
    help="For how long it admits hosts.",
)
@click.option(
    "--uses", type=click.IntRange(1), metavar="N", help="How many hosts it admits [default: any number]."
)
@click.option("--withdraw", is_flag=True, help="Make all tokens that were printed so far invalid instead.")
@_address
@click.pass_obj
def token(
    session: Session,
    for_managers: bool,
    lasts_s: float,
    uses: int | None,
    withdraw: bool,
    address: str | None,
) -> None:
    """Print the command by which other machines join. On a manager."""
    from plait.cluster import admission, condition, etcd

    if withdraw:
        refuse_given("for_managers", "lasts_s", "uses", "address", beside="--withdraw")
    files = _of_manager()
    if withdraw:

        async def work() -> int:
            async with etcd.store(files) as store:
                return await admission.withdraw(store)

        count = _run(work())
        session.printer.answer({"withdrawn": count}, [f"{count} tokens withdrawn"])
        return
    own = _own_address(address or condition.etcd_address(files.folder), session.store_url)
    _invite(session, own, lasts_s=lasts_s, uses=uses, for_managers=for_managers)


@cluster.command(epilog=examples('plait cluster promote "$TOKEN"'))
@shared_options
@click.argument("token")
@_address
@firewall.no_firewall
@_dry_run
@click.pass_obj
def promote(session: Session, token: str, address: str | None, leaves_firewall: bool, is_dry: bool) -> None:
    """Make this member a manager, too, by a TOKEN of 'plait cluster token --manager'.

    Have one manager, three or five: of two, either one's loss stops all changes.
    """
    from plait.cluster import options, tokens
    from plait.cluster.files import Files
    from plait.cluster.managing import NewManager

    files, secret = Files(), tokens.parse(token).secret
    if not files.is_member:
        raise click.ClickException("this host is no member of a cluster: 'plait cluster join TOKEN'")
    own = _manager_address(files, address, session.store_url)
    firewall.open_for({}, is_manager=True, is_dry=is_dry, is_left=leaves_firewall)
    firewall.say_ports({})
    with _running(files, "promote", is_dry=is_dry):
        _carry_out(NewManager(files, _member_name(files), own, secret).steps(), is_dry=is_dry)
    if not is_dry and len(options.managers(files)) % 2 == 0:
        _say("promote one more host: of an even number no more may fail than of one less")


@cluster.command(epilog=examples("plait cluster demote h3"))
@shared_options
@click.argument("host", required=False)
@_dry_run
@click.pass_obj
def demote(session: Session, host: str | None, is_dry: bool) -> None:
    """Make a manager an ordinary member again [default: this host]; HOST may be dead for good.

    This also undoes a promotion that has not finished. HOST may be the address of its etcd.
    """
    from plait.cluster import condition, managing
    from plait.cluster.files import Files

    files = Files()
    with _refusals():
        if not (host or files.is_manager) and condition.unfinished(files.folder) in ("promote", "demote"):
            with _running(files, "demote", is_dry=is_dry):
                session.printer.name({"name": _member_name(files)})  # It has no manager's keys to remove.
            return
    files = _of_manager()
    if not files.is_member:
        raise click.ClickException("'plait cluster init' has not finished: 'plait cluster leave' undoes it")
    name = host or _member_name(files)
    # The demotion of another host leaves this one's record of unfinished commands alone.
    with _running(files, "demote", is_dry=is_dry or name != _member_name(files)):
        _carry_out(managing.demotion(files, name), is_dry=is_dry)
    if name == _member_name(files):
        firewall.close_for_managers(is_dry=is_dry)
    session.printer.name({"name": name})


@cluster.command(name="set-address", epilog=examples("plait cluster set-address 192.0.2.7"))
@shared_options
@click.argument("address", required=False)
@_dry_run
@click.pass_obj
def set_address(session: Session, address: str | None, is_dry: bool) -> None:
    """Move this member to another ADDRESS of its host [default: the one that it has now].

    A manager needs this after its address has changed; so does a host that joined with --address.
    """
    from plait.cluster import condition, options
    from plait.cluster.files import Files
    from plait.cluster.readdressing import NewAddress
    from plait.net.netlink import device_with_address

    files = Files()
    if not files.is_member:
        raise click.ClickException("this host is no member of a cluster: 'plait cluster join TOKEN'")
    _check_machine()
    former = condition.etcd_address(files.folder)
    kept = former if former and device_with_address(former) else None
    own, name = _own_address(address or kept, session.store_url), _member_name(files)
    with _running(files, "set-address", is_dry=is_dry):
        _carry_out(NewAddress(files, name, own, is_named=address is not None).steps(), is_dry=is_dry)
    if former is None or is_dry or len(options.managers(files)) > 1:
        session.printer.name({"name": name})
    else:
        # The other hosts know no manager that could give them the new address.
        _invite(session, own, lasts_s=DURATIONS["d"], uses=None, for_managers=False)


@cluster.command(
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
    epilog=examples("plait cluster etcdctl alarm disarm", "plait cluster etcdctl snapshot save plait.db"),
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def etcdctl(arguments: tuple[str, ...]) -> None:
    """Run etcdctl with ARGUMENTS as the administrator of this manager's etcd."""
    from plait.cluster import etcd

    command = [*etcd.etcdctl(_of_manager()), *arguments]
    try:
        os.execvp(command[0], command)
    except FileNotFoundError:
        raise click.ClickException("etcdctl is missing: run 'apt-get install etcd-client'") from None


@cluster.command(name="replace-authority", epilog=examples("plait cluster replace-authority"))
@shared_options
@click.pass_obj
def replace_authority(session: Session) -> None:
    """Have a new authority sign all certificates, and trust the old one no more. No packet is lost.

    Members ask a manager for news every ten minutes, so this takes half an hour. It may be interrupted, and
    repeated here.
    """
    from plait.cluster.replacing import replace

    _run(replace(_of_manager(), _say))


@cluster.command(epilog=examples("plait cluster leave"))
@shared_options
@click.option("--force", is_flag=True, help="Leave though endpoints are here, or nobody else has the store.")
@_dry_run
@click.pass_obj
def leave(session: Session, force: bool, is_dry: bool) -> None:
    """Take this host out of the cluster. Its former certificate opens nothing any more."""
    from plait.cli.cluster.removal import agent_options, leave_mesh
    from plait.cluster import condition, docker, etcd
    from plait.cluster.files import Files
    from plait.cluster.leaving import Leaver, undo_steps

    files = Files()
    with _refusals():
        unfinished = condition.unfinished(files.folder)
    stays = "the data of the etcd that 'plait cluster init' took over" if etcd.has_earlier_data(files) else ""
    if files.is_member:
        name, options = _member_name(files), agent_options()
        steps = Leaver(files, name, is_forced=force, leave_mesh=lambda: leave_mesh(options)).steps()
    elif unfinished:
        name, steps = _hostname(), undo_steps(files, is_forced=force)
        if unfinished == "join":
            stays = (
                "this host's name, if 'plait cluster status' on a manager lists it: 'plait host delete' it"
            )
    else:
        raise click.ClickException("this host is no member of a cluster")
    with _running(files, "leave", is_dry=is_dry):
        _carry_out([*steps, *docker.undo_steps(_say)], is_dry=is_dry)
    if not stays and not is_dry and os.path.exists(etcd.DATA):
        stays = f"etcd's data, which the next 'plait cluster init' would use: 'rm -r {etcd.DATA}' removes it"
    if stays:
        _say(f"stays: {stays}")
    session.printer.name({"name": name})


@cluster.command(epilog=examples("plait cluster status"))
@shared_options
@list_options(MEMBERS)
def status(listed: Listing) -> None:
    """Show the cluster's members: who manages, and until when each host's certificate lasts."""

    async def work(store: Reader, _: str | None) -> list[AdmittedRow]:
        from plait.intent.cluster.host_states import host_states
        from plait.model.codec import decode
        from plait.model.membership import Admission
        from plait.store import keys

        alive = {each.host.name for each in await host_states(store) if each.alive}
        found = (await store.snapshot(keys.ADMITTED)).items.values()
        if not found:
            _say("this store needs no certificates: 'plait cluster init' changes that")
        return [_row(decode(Admission, item.value), alive) for item in found]

    listed.read(work)


@cluster.command(hidden=True)
@click.pass_obj
def renew(session: Session) -> None:
    """Renew this host's certificate when it is time, and read where the managers are. A timer runs this."""
    from plait.cluster.files import Files
    from plait.cluster.renewing import renew as renew_files

    _run(renew_files(Files(), time.time()))


@cluster.command(name="update-units", hidden=True)
def update_units() -> None:
    """Replace the drop-in that an earlier version wrote for etcd's unit. The package's upgrade runs this."""
    from plait.cluster import etcd
    from plait.cluster.files import Files

    with _refusals():
        etcd.update_unit(Files())


@cluster.command(hidden=True)
def uninstall() -> None:
    """Undo all that Plait has done to this host, whose agent is stopped. The package's removal runs this."""
    from plait.cli.cluster.removal import agent_options, clear_switch, leave_mesh
    from plait.cluster import docker

    if networks := docker.own_networks():
        _say(f"stays: Docker's networks with the driver 'plait': 'docker network rm {' '.join(networks)}'")
    _carry_out(docker.undo_steps(_say))
    options = agent_options()
    leave_mesh(options)
    clear_switch(options)


@cluster.command(hidden=True)
def serve() -> None:
    """Answer hosts that join, on a manager. Its service runs this."""
    from plait.agent import log
    from plait.cluster import etcd
    from plait.cluster.admission_service import Manager

    interrupts.leave()
    log.configure()
    files = _of_manager()

    async def work() -> None:
        async with etcd.store(files) as store, etcd.administration(files) as admin:
            await Manager(files, store, admin).run()

    _run(work())


def _row(admission: "Admission", alive: set[str]) -> AdmittedRow:
    return {
        "name": admission.host,
        "role": "manager" if admission.is_manager else "host",
        "state": "alive" if admission.host in alive else "dead",
        "address": admission.address,
        "certificate": time.strftime("until %Y-%m-%d", time.gmtime(admission.expires_at)),
        "rights": "all" if admission.is_manager else "limited" if admission.is_limited else "not limited",
    }


def _invite(session: Session, address: str, *, lasts_s: float, uses: int | None, for_managers: bool) -> None:
    """Print the command by which others join, and what must be open for them."""
    from plait.cluster import admission, certificates, etcd
    from plait.cluster.conversation import JOIN_PORT
    from plait.cluster.files import Files
    from plait.cluster.tokens import Token

    files = Files()

    async def work() -> str:
        async with etcd.store(files) as store:
            return await admission.permit(
                store, expires_at=time.time() + lasts_s, uses=uses, for_managers=for_managers
            )

    authority = certificates.fingerprint(files.authorities.read_bytes())
    token = str(Token(authority, _run(work()), address, JOIN_PORT))
    invitation = {"token": token, "address": address, "port": JOIN_PORT}
    session.printer.answer(invitation, [f"plait cluster join {token}"], of="token")
    if not session.is_json:
        _say("\nRun this on each other host.")
        firewall.say_ports({})


def _of_manager() -> "Files":
    from plait.cluster.files import Files

    files = Files()
    if not files.is_manager:
        raise click.ClickException("this host is no manager: 'plait cluster status' shows those that are")
    return files


def _member_name(files: "Files") -> str:
    from plait.cluster import options

    return str(options.read(files)["host"])


def _hostname() -> str:
    return socket.gethostname().partition(".")[0]


def _own_address(address: str | None, store: str) -> str:
    from plait.agent.switch.underlay import underlay_address

    try:
        return str(checks.ip(address)) if address else underlay_address(None, store)
    except OSError:
        raise click.ClickException(
            "this host has no route to others: name its address by --address"
        ) from None


def _manager_address(files: "Files", address: str | None, store: str) -> str:
    """Return the address for this host's etcd. That of a manager changes only by `set-address`."""
    from plait.cluster import condition, options

    present = condition.etcd_address(files.folder)
    if present is None or present not in options.managers(files):
        return _own_address(address, store)
    if (own := _own_address(address or present, store)) != present:
        raise click.ClickException(
            f"this host is a manager at {present}: run 'plait cluster set-address {own}'"
        )
    return present


@contextmanager
def _running(files: "Files", command: str, *, is_dry: bool) -> Iterator[None]:
    """Have later commands report `command` unless the block ends well; refuse a second one meanwhile."""
    from plait.cluster import condition

    with _refusals(), nullcontext() if is_dry else condition.running(files.folder, command):
        yield


def _check_machine() -> None:
    if os.geteuid() != 0:
        raise click.ClickException("only root may do that: use sudo")
    if not Path("/run/systemd/system").exists():
        raise click.ClickException(
            "this machine has no systemd to start the cluster's services: "
            "docs/how-to/cluster.md has them by hand"
        )


def _carry_out(steps: "Sequence[Step]", *, is_dry: bool = False) -> None:
    from plait.cluster.steps import carry_out

    _run(carry_out(steps, _say, is_dry=is_dry))


def _say(text: str) -> None:
    """Report progress, apart from the answer."""
    for each in text.split("\n"):
        remark(each)


def _run(work: Coroutine[Any, Any, R]) -> R:
    """Raises ClickException for what the machine or a manager refuses."""
    with _refusals():
        return Session().wait(work)


@contextmanager
def _refusals() -> Iterator[None]:
    """Raise ClickException for the errors of this machine, and for a manager's refusal."""
    from plait.cluster.condition import Busy
    from plait.cluster.conversation import NotAdmitted
    from plait.cluster.services import MachineError

    try:
        yield
    except Busy:
        raise click.ClickException("another 'plait cluster' runs on this host: wait until it ends") from None
    except (MachineError, NotAdmitted) as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        way_out = ": make room, then repeat this" if error.errno == errno.ENOSPC else ""
        raise click.ClickException(f"{where}{error.strerror or error}{way_out}") from None
