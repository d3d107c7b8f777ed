"""`plait lab`: hosts on one machine, to try things out."""

import os
import shlex
import sys
from contextlib import closing
from importlib import import_module

import click

from plait.cli.commands import given, refuse_given
from plait.cli.output import Printer, remark
from plait.cli.session import Session, output_options
from plait.lab import directory, leaves, rack, rights, user_namespace
from plait.lab.engine import start_engines
from plait.lab.errors import LabError, require
from plait.lab.host import PHYSICAL
from plait.lab.internet.laptop import LAPTOP, LabLaptop
from plait.lab.internet.servers import PROGRAMS, start_internet
from plait.lab.journal import Journal
from plait.lab.lab import Lab
from plait.lab.outside import FAR, FAR_V4, FAR_V6, GATEWAY_V4, GATEWAY_V6, SUBNET_V4, SUBNET_V6
from plait.lab.settings import STORES
from plait.operations.operation import examples
from plait.operations.results import Columns, tabulated

LAB_VARIABLE = "PLAIT_LAB"
_DEMOS = ("bgp", "compose", "controllers", "evpn", "swarm")
"""The demo NAME has a module `plait.lab.demo.demo_NAME` with `main(lab_name)`, and a row in scripts/demo."""

_which = click.option(
    "--name",
    metavar="LAB",
    envvar=LAB_VARIABLE,
    show_envvar=True,
    help="The lab's name; not needed if there is only one lab.",
)
_new_name = click.option(
    "--name", metavar="LAB", help="The lab's name [default: the first free one of lab, lab2 and so on]."
)


def _opened(name: str | None) -> Lab:
    """Return the lab that `--name` chose, with the rights to change it. The command's end closes it."""
    rights.refuse_lab_of_root(name)
    opened = click.get_current_context().with_resource(closing(Lab.open(name)))
    rights.enter(opened)
    return opened


def _printer() -> Printer:
    return click.get_current_context().ensure_object(Session).printer


@click.group(
    epilog=examples(
        "plait lab up",
        "eval $(plait lab env)",
        "plait network create blue --subnet 10.0.0.0/24",
        "plait lab endpoint add a --network blue --host h1",
        "plait lab endpoint add b --network blue --host h2",
        "plait lab exec a -- ping -c 3 10.0.0.3",
        "plait lab down",
    )
)
@click.pass_context
def lab(ctx: click.Context) -> None:
    """Run a cluster on this machine: each host is a network namespace with a real Open vSwitch and agent.

    Without root, a lab runs in a user namespace.
    """
    if not user_namespace.is_inside():  # There the command runs again, and has warned before.
        for option in given(ctx.find_root(), "store_option", "project_option"):
            ctx.obj.warn(f"{option} has no effect here, because a lab has its own store and project")
    ctx.with_resource(ctx.ensure_object(Session).progress())


@lab.command(epilog=examples("plait lab up --cluster --docker", "plait lab up --hosts 2 --outside"))
@output_options
@click.option("--hosts", default=3, show_default=True, help="The number of hosts.")
@_new_name
@click.option(
    "--cluster",
    is_flag=True,
    help="Configure the hosts as 'plait cluster init' does: etcd, WireGuard, gossip and self-checks.",
)
@click.option(
    "--store", type=click.Choice(STORES), help="The store of the lab [default: sqlite; etcd with --cluster]."
)
@click.option(
    "--underlay-mtu", default=1500, show_default=True, metavar="BYTES", help="MTU between the hosts."
)
@click.option("--v6-underlay", is_flag=True, help="Give the hosts IPv6 addresses only.")
@click.option("--outside", is_flag=True, help="Give the hosts uplinks, with a gateway on them.")
@click.option("--encryption", is_flag=True, help="Encrypt the traffic between the hosts with WireGuard.")
@click.option(
    "--hidden",
    default=0,
    show_default=True,
    help="The number of hosts that are each behind a NAT. This turns on encryption.",
)
@click.option("--docker", is_flag=True, help="Give the hosts Docker, with an image called 'lab'.")
@click.option(
    "--internet",
    is_flag=True,
    help="Add a DNS server, a CA, an HTTPS proxy on h1, and a laptop; implies --cluster.",
)
@click.option("--evpn", is_flag=True, help="Add a rack with FRR and one machine; implies --cluster.")
@click.option(
    "--leaves",
    "has_leaves",
    is_flag=True,
    help="Add an EVPN fabric of two spines and two leaves; implies --cluster.",
)
@click.option("--direct", is_flag=True, help="Give the hosts address ranges for the direct transport.")
@click.option("--no-agents", is_flag=True, help="Do not start the agents; start them yourself.")
@click.option(
    "--controllers",
    type=click.IntRange(0, 9),
    default=0,
    help="Run this many controllers instead of an agent on each host.",
)
def up(
    hosts: int,
    name: str | None,
    cluster: bool,
    store: str | None,
    underlay_mtu: int,
    v6_underlay: bool,
    outside: bool,
    encryption: bool,
    hidden: int,
    docker: bool,
    internet: bool,
    evpn: bool,
    has_leaves: bool,
    direct: bool,
    no_agents: bool,
    controllers: int,
) -> None:
    """Create a lab, and start an agent on every host."""
    if direct:
        refuse_given("cluster", "encryption", "hidden", "internet", "evpn", beside="--direct")
    if internet:
        refuse_given("outside", "hidden", "v6_underlay", "no_agents", "controllers", beside="--internet")
        cluster = True
    if evpn:
        refuse_given("hidden", "v6_underlay", "internet", "controllers", beside="--evpn")
        cluster = True
    if has_leaves:
        refuse_given("hidden", "v6_underlay", "internet", "controllers", "evpn", "direct", beside="--leaves")
        cluster = True
    routers = leaves.SWITCHES if has_leaves else int(evpn)
    if controllers and (cluster or encryption or hidden):
        raise click.UsageError("hosts without an agent can't encrypt: leave out --controllers")
    # Docker, FRR and the servers of the internet give files to other users, or become these.
    for option in given(click.get_current_context(), "docker", "internet", "evpn", "has_leaves"):
        rights.require_root(option)
    if store == "postgresql":
        rights.require_root("--store postgresql")
    rights.acquire()
    require(*(PROGRAMS if internet else ()))
    made = Lab.up(
        name,
        hosts=hosts + routers if hosts > 0 else hosts,
        rack=routers,
        direct=direct,
        store=store or ("etcd" if cluster else "sqlite"),
        underlay_mtu_bytes=underlay_mtu,
        v6_underlay=v6_underlay,
        outside=outside,
        encryption=encryption,
        hidden=hidden,
        provider=not (outside or hidden or v6_underlay),
        cluster=cluster,
    )
    try:
        if controllers:
            made.pool.start(controllers=controllers, docker=docker)
        elif internet:
            made.start_agents(docker=docker, dns_upstreams=FAR_V4)
        elif not no_agents:
            made.start_agents(docker=docker)
        made.enable_host_uplink()
        if docker:
            start_engines(made.members.values())
        if internet:
            start_internet(made)
        if evpn:
            rack.start_rack(made)
        if has_leaves:
            leaves.Fabric(made).start()
        made.journal.keep()
    except BaseException:
        made.down()
        raise
    made.close()
    lines = [f"lab {made.name}: hosts {', '.join(made.hosts)}, store {made.settings.store_url}"]
    if user_namespace.is_inside():
        lines.append(
            "it runs in a user namespace, where eBPF is not allowed: it has no fast path and no frame limits"
        )
    if outside:
        lines.append(
            f"outside: physical network {PHYSICAL!r}, with {SUBNET_V4} and {SUBNET_V6}, "
            f"gateways {GATEWAY_V4} and {GATEWAY_V6}; behind them is {FAR!r}, at {FAR_V4} and {FAR_V6}"
        )
    if made.settings.provider:
        addresses = ", ".join(each.address for each in made.hosts.values())
        lines.append(f"the hosts have {addresses}; behind their gateway is {FAR!r}, at {FAR_V4} and {FAR_V6}")
    if internet:
        lines.append(
            f"*.example.com is h1, which has a proxy; *.example.net is {FAR!r}; {LAPTOP!r} is a client"
        )
    if evpn:
        *_, last = made.hosts.values()
        lines.append(
            f"{last.name} is a rack at {last.address} in AS {rack.ASN}; "
            f"its {rack.MACHINE!r} has {' and '.join(rack.ADDRESSES)} in VNI {rack.VNI}"
        )
    if has_leaves:
        lines += leaves.Fabric(made).description()
    if direct:
        lines.append("networks with '--transport direct' cross the underlay without tunnels")
    lines.append(f"next: eval $(plait lab env --name {made.name})")
    _printer().answer({"name": made.name, "hosts": list(made.hosts), "store": made.settings.store_url}, lines)


@lab.command(epilog=examples("plait lab down"))
@output_options
@_which
@click.option(
    "--all", "everything", is_flag=True, help="Remove all labs of this machine, including incomplete ones."
)
def down(name: str | None, everything: bool) -> None:
    """Stop every process and remove every namespace and file of a lab."""
    if everything:
        refuse_given("name", beside="--all")
        name = None
    rights.refuse_lab_of_root(name)
    there = directory.labs()
    if name is not None and name not in there:
        known = f"there are {', '.join(there)}" if there else "there is none"
        raise LabError(f"no lab {name!r}: {known}")
    if name is None and not everything:
        if len(there) > 1:
            raise LabError(f"which lab? there are {', '.join(there)}: give --name or --all")
        if not there:
            raise LabError("there is no lab: nothing to take down")
    # The lab is not opened, because one whose creation was killed must be removed as well.
    gone = [name] if name is not None else there
    if not all(Journal(directory.root() / each).is_rootless for each in gone):
        require()
    for each in gone:
        directory.remove(directory.root() / each)
    _printer().answer([{"name": each} for each in gone], (f"lab {each} is gone" for each in gone))


@lab.command(epilog=examples("plait lab demo", "plait lab demo evpn"))
@click.argument("topic", type=click.Choice(_DEMOS), required=False)
@_new_name
@click.option(
    "--controllers",
    type=click.IntRange(2, 9),
    help="Run this many controllers instead of an agent on each host.",
)
@click.option("--stay", is_flag=True, help="With 'compose': serve the web UI afterwards, until Ctrl-C.")
@click.option("--simulate", is_flag=True, help="Simulate the switches and packets, even if a lab could run.")
def demo(topic: str | None, name: str | None, controllers: int | None, stay: bool, simulate: bool) -> None:
    """Demonstrate Plait in a temporary lab, and verify each step.

    Without a topic, it shows networks, routers and security groups on three hosts. Without root it
    uses a user namespace, and where that is forbidden, the simulator of 'plait trace'. The topics need root.
    """
    if stay and topic != "compose":
        raise click.UsageError("only the demo 'compose' can stay up: for a lasting lab, run 'plait lab up'")
    if topic is None:
        from plait.lab.demo.__main__ import main as play

        if simulate:
            refuse_given("name", "controllers", beside="--simulate")
        status = play(name, controllers, simulate=simulate)
    else:
        refuse_given("controllers", "simulate", beside=topic)
        rights.require_root(f"the demo {topic!r}")
        require()
        module = import_module(f"plait.lab.demo.demo_{topic}")
        status = module.main(name, stays=True) if stay else module.main(name)
    click.get_current_context().exit(status)


@lab.command("list", epilog=examples("plait lab list"))
@output_options
def list_labs() -> None:
    """List the labs of this machine."""
    rows = []
    own = [directory.root() / name for name in directory.labs()]
    for folder in (*own, *(directory.DEFAULT_ROOT / name for name in directory.labs_of_root())):
        state = "left over" if Journal(folder).abandoned else "up"
        row: dict[str, object] = {"name": folder.name, "state": state}
        try:
            found = Lab.at(folder)
        except LabError:
            row |= {"state": "incomplete", "hosts": [], "agents": 0, "endpoints": [], "store": ""}
        else:
            agents = sum(host.agent is not None for host in found.hosts.values())
            row |= {"hosts": list(found.hosts), "agents": agents, "endpoints": list(found.endpoints())}
            row["store"] = found.settings.store_url
        rows.append(row)
    if not rows and not _printer().is_data:
        remark("no labs: `plait lab up` creates one")
        return
    columns = Columns(("name", "state", "hosts", "agents", "endpoints", "store"), spare=("store",))
    _printer().print(tabulated(rows, columns))


@lab.command(
    "exec",
    context_settings={"ignore_unknown_options": True},
    epilog=examples("plait lab exec a -- ping -c 3 10.0.0.3"),
)
@_which
@click.argument("where")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def exec_(name: str | None, where: str, command: tuple[str, ...]) -> None:
    """Run COMMAND in WHERE: the name of a host or an endpoint, or 'far' or 'laptop' for the machines outside.

    On a host the ovs-* tools talk to that host's switch, and plait to the lab's store.
    """
    lab = _opened(name)
    if where == LAPTOP and (laptop := LabLaptop(lab)).folder.exists():
        inside, env = laptop.command(command), dict[str, str]()
    else:
        namespace, env = lab.namespace_of(where)
        inside = ["ip", "netns", "exec", namespace, *command]
    lab.close()
    sys.stdout.flush()
    os.execvpe(inside[0], inside, {**os.environ, **env})


@lab.command(epilog=examples("plait lab env --name lab2"))
@output_options
@_which
def env(name: str | None) -> None:
    """Print the variables that point plait at the lab's store and h1's agent: eval $(plait lab env)."""
    lab = _opened(name)
    variables = {
        LAB_VARIABLE: lab.name,
        "PLAIT_STORE": lab.settings.store_url,
        "PLAIT_SOCKET": str(next(iter(lab.hosts.values())).agent_config()["socket"]),
    }
    _printer().answer(
        variables,
        (f"export {name}={shlex.quote(value)}" for name, value in variables.items()),
        of=LAB_VARIABLE,
    )


@lab.group()
def endpoint() -> None:
    """Manage the containers of a lab, each a network namespace with an eth0."""


@endpoint.command("add", epilog=examples("plait lab endpoint add a --network blue --host h1"))
@output_options
@_which
@click.argument("endpoint")
@click.option("--network", required=True, metavar="NETWORK", help="Name or id of the network.")
@click.option("--host", required=True, metavar="HOST", help="Host to run on, such as h1.")
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="ADDRESS",
    help="An IP address of the container; repeatable.",
)
@click.option(
    "--multicast", multiple=True, metavar="GROUP", help="A multicast group to subscribe to; repeatable."
)
def add(
    name: str | None,
    endpoint: str,
    network: str,
    host: str,
    addresses: tuple[str, ...],
    multicast: tuple[str, ...],
) -> None:
    """Start a container with a port in a network, and wait until it is up."""
    lab = _opened(name)
    made = lab.endpoint(endpoint, network=network, host=host, addresses=addresses, multicast=multicast)
    mtu = made.plug.mtu_bytes
    row = {"name": made.name, "addresses": list(made.addresses), "host": host, "mac": made.mac, "mtu": mtu}
    _printer().answer(row, [f"{made.name}: {' '.join(made.addresses)} on {host}, MAC {made.mac}, MTU {mtu}"])


@endpoint.command("rm", epilog=examples("plait lab endpoint rm a"))
@output_options
@_which
@click.argument("endpoints", nargs=-1, required=True)
def remove(name: str | None, endpoints: tuple[str, ...]) -> None:
    """Stop containers and delete their ports."""
    for each in list(map(_opened(name).find_endpoint, endpoints)):
        each.delete()
    _printer().answer([{"name": each} for each in endpoints], ())


@endpoint.command("move", epilog=examples("plait lab endpoint move a --host h2"))
@output_options
@_which
@click.argument("endpoint")
@click.option("--host", required=True, metavar="HOST", help="Host to move to.")
def move(name: str | None, endpoint: str, host: str) -> None:
    """Move a container to another host. It keeps its MAC and IP addresses."""
    _opened(name).find_endpoint(endpoint).move(host)
    _printer().answer({"name": endpoint, "host": host}, ())
