"""The operations of `plait cluster`, `store` and `controller` that need only the store.

The other commands of these groups change the machine on which they are typed, and belong to the CLI.
"""

import time
from collections.abc import Sequence
from typing import Literal, TypedDict

import click

from plait.intent import Intent
from plait.intent.cluster.host_states import Pool, host_states, read_hosts, read_pool
from plait.model.cluster.membership import Admission, enforces_roles
from plait.model.cluster.pool import PoolMember
from plait.model.codec import decode
from plait.model.messages import Message
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.operation import CommandError, Context, agent_socket, names_of, operation
from plait.operations.results import Columns, Result, tabulated
from plait.store import keys
from plait.store.api import Reader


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


@operation("cluster status", "plait cluster status", only_reads_store=True)
@list_options(MEMBERS)
async def members(listed: Listing) -> Result[list[AdmittedRow]]:
    """List the cluster's members, with their roles and the expiry dates of their certificates."""

    async def find(store: Reader, _: str | None) -> list[Admission]:
        found = (await store.snapshot(keys.ADMITTED)).items.values()
        if not found:
            listed.context.remark(
                "this store needs no certificates, so it has no members: 'plait cluster init' creates "
                "a cluster"
            )
        return [decode(Admission, item.value) for item in found]

    async def rows(intent: Intent, members: Sequence[Admission]) -> list[AdmittedRow]:
        if listed.context.page is None:
            hosts = await host_states(intent.store)
        else:
            hosts = [each for each, _ in await read_hosts(intent.store, [each.host for each in members])]
        alive = {each.host.name for each in hosts if each.alive}
        if members and listed.context.agent_view is None and listed.context.store_url.startswith("etcds:"):
            for problem in await intent.store.problems():  # A manager's agent may outlive its etcd.
                listed.context.warn(str(problem))
        weak = await _weak_etcd(intent.store)
        return [_row(each, alive, weak) for each in members]

    return await listed.read(find, lambda walk: walk.records(Admission, keys.ADMITTED), rows)


async def _weak_etcd(store: Reader) -> str:
    """Return the version of a manager's etcd that does not enforce roles; "" if none is known."""
    prefix = keys.etcd_version.prefix()
    for key, item in (await store.snapshot(prefix)).items.items():
        if not enforces_roles(version := item.value.decode(errors="replace")):
            own = (await store.get([keys.admitted(key.removeprefix(prefix))])).items.values()
            if any(decode(Admission, each.value).is_manager for each in own):
                return version
    return ""


def _row(admission: Admission, alive: set[str], weak_etcd: str) -> AdmittedRow:
    limited = (
        f"not enforced by etcd {weak_etcd}"
        if weak_etcd
        else "confined"
        if admission.is_confined
        else "limited"
    )
    return {
        "name": admission.host,
        "role": "manager" if admission.is_manager else "host",
        "state": "alive" if admission.host in alive else "dead",
        "address": admission.address,
        "certificate": time.strftime("until %Y-%m-%d", time.gmtime(admission.expires_at)),
        "rights": "all" if admission.is_manager else limited,
    }


class EncryptionRow(TypedDict):
    """Whether a host drops unencrypted tunnels, or why not yet; and the MTU below its tunnels, in bytes."""

    name: str
    sealed: bool
    underlay_mtu: int | None
    reason: str | None


@operation("cluster encrypt", "plait cluster encrypt", "plait cluster encrypt --lower-mtu")
@click.option(
    "--lower-mtu",
    is_flag=True,
    help="Lower the MTU by WireGuard's overhead, which is faster. All hosts must show SEALED first. "
    "Restart all endpoints afterwards.",
)
async def encrypt(context: Context, lower_mtu: bool) -> Result[list[EncryptionRow]]:
    """Turn on encryption in a running cluster without an outage; run it again to see the progress.

    Each host begins within 12 minutes, or at once after 'systemctl start plait-renew'. Then run 'plait
    cluster firewall' on it. Firewalls between the hosts must allow the UDP port of the option mesh_port. A
    host is SEALED once it accepts only encrypted tunnels.
    """
    from plait.intent.cluster.mesh_keys import obstacle, switch_on
    from plait.model.underlay.mesh import Encryption

    wanted = Encryption.WIREGUARD if lower_mtu else Encryption.MIGRATE
    rows = [
        EncryptionRow(
            name=each.host.name,
            sealed=not obstacle(each),
            underlay_mtu=None if each.live is None else each.live.underlay_mtu_bytes,
            reason=obstacle(each) or None,
        )
        for each in await switch_on(context.store, wanted)
    ]
    return tabulated(rows, Columns(("name", "sealed", "underlay_mtu", "reason")))


class AcceptedLoss(TypedDict):
    """A change that the cluster goes on without."""

    change: str


@operation("cluster accept-losses", "plait cluster accept-losses")
async def accept_losses(context: Context) -> Result[list[AcceptedLoss]]:
    """Go on without the changes of policy that a recovery has lost, which 'plait status' lists.

    First repeat those that you still need. This command changes no rule; it only ends the reports.
    """
    from plait.cluster.recovery import losses

    changes = sorted(map(losses.summary, await losses.accept(context.store)))
    return tabulated([AcceptedLoss(change=change) for change in changes], Columns(("change",)))


class AcceptingHost(TypedDict):
    """A host that has been told to accept this store."""

    host: str


@operation("store accept", "plait store accept", "plait store accept --all")
@agent_socket
@click.argument("hosts", metavar="[HOST]...", nargs=-1, shell_complete=names_of("host"))
@click.option(
    "--all",
    "is_for_all",
    is_flag=True,
    help="Apply to all hosts that wait for this command or are unreachable.",
)
async def accept(context: Context, hosts: tuple[str, ...], is_for_all: bool) -> Result[list[AcceptingHost]]:
    """Make hosts accept this store in place of the one that they used before [default: this host].

    A host whose store was replaced, emptied or restored from an older backup keeps its flows and waits for
    this command ('plait status' shows that). Once it has accepted the store, ports that this store does not
    have lose their flows.
    """
    from plait.intent.cluster import acceptance

    if hosts and is_for_all:
        raise click.UsageError("HOST and --all exclude each other")
    here = () if hosts or is_for_all else (await _this_host(context),)
    # This host may not have found this store yet, if it has just been created.
    accepted = here or await acceptance.waiting_hosts(context.store, hosts)
    await acceptance.accept(context.store, accepted)
    lines = (f"host {host} accepts this store" for host in accepted)
    return Result([AcceptingHost(host=host) for host in accepted], lines, "host")


async def _this_host(context: Context) -> str:
    from plait.agent.api.calls import CallFailed, call

    try:
        return str((await call(context.agent_socket, "status"))["host"])
    except CallFailed as error:
        message = Message.quoting(error).or_else("name hosts, or give --all")
        raise CommandError(message.problem, message.remedy) from None


class ControllerRow(TypedDict):
    """A controller: whether it runs, how many hosts it drives, how many connect to it, and its targets."""

    name: str
    state: Literal["running", "down", "retired"]
    drives: int
    callers: int
    openflow: str
    ovsdb: str
    version: str


@operation("controller list", "plait controller list", "plait controller list --all", only_reads_store=True)
@click.option("--all", "is_for_all", is_flag=True, help="Also list the controllers that are down or retired.")
async def controllers(context: Context, is_for_all: bool) -> Result[list[ControllerRow]]:
    """List the running controllers."""
    pool = await read_pool(context.store)
    members = (member for _, member in sorted(pool.present_members().items()))
    rows = [_controller_row(pool, each) for each in members if is_for_all or each.name in pool.controllers]
    names = "name", *(["state"] if is_for_all else []), "drives", "callers", "openflow", "ovsdb"
    return tabulated(rows, Columns(names, wide=("version",)))


@operation("controller retire", "plait controller retire h1")
@click.argument("name")
async def retire_controller(context: Context, name: str) -> Result[ControllerRow]:
    """Remove a stopped controller from the switches of all hosts.

    Hosts keep the address of a controller that is only down. An unreachable host forgets a retired one when
    it returns. A retired controller joins the pool again if it is started.
    """
    from plait.intent.cluster.controllers import retire

    member = await retire(context.store, name)
    row = _controller_row(await read_pool(context.store), member)
    return Result(row, [f"controller {name} retired"], "name")


def _controller_row(pool: Pool, member: PoolMember) -> ControllerRow:
    running = pool.controllers.get(member.name)
    ovsdb, openflow = member.targets
    return {
        "name": member.name,
        "state": "running" if running else "retired" if member.is_retired else "down",
        "drives": sum(controller == member.name for controller in pool.claims.values()),
        "callers": len(running.callers) if running else 0,
        "openflow": openflow,
        "ovsdb": ovsdb,
        "version": running.version if running else "",
    }
