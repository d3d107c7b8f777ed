"""Labs for tests: real hosts, switches and agents, so all of this needs root and Open vSwitch."""

import os
import re
import shutil
import signal
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from itertools import count, permutations
from pathlib import Path
from types import FrameType

import pytest
from tests.support.first_tier import SHORT_LAB
from tests.support.tiers import FinalFailure
from tests.support.traffic.capture import Capture
from tests.support.traffic.tunnelled import Tally, carried, tally

from plait.flows.pipeline import Table
from plait.intent import NotFound
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.errors import LabError, require
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Network, Transport

_HERE = Path(__file__).parent
_PROGRAMS = ("tcpdump", "etcd", "traceroute", "tracepath", "udhcpc", "dhclient", "dhcpcd")
_PROGRAMS += ("dig", "busybox", "musl-gcc", "keepalived")
_numbers = count(1)
_made_by: dict[int, list[str]] = {}
"""VNI of the shared lab -> the tests that had a network with it."""

MakeNetwork = Callable[..., Network]
MakeEndpoint = Callable[..., Endpoint]
MakeContainer = Callable[[], str]


class Folder(pytest.Package):
    """A folder without `__init__.py`, with whose last test the fixtures of the scope "package" end.

    A folder's own lab has this scope, because idle labs together took a quarter of the processors.
    """

    def setup(self) -> None:
        """Import nothing."""


def pytest_collect_directory(path: Path, parent: pytest.Collector) -> pytest.Collector:
    return Folder.from_parent(parent, path=path)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """All tests below this folder need a lab; where none can be, they are skipped and say why.

    Those of a folder that share one are run by one process.
    """
    for item in items:
        if _HERE in item.path.parents:
            item.add_marker(pytest.mark.lab)
            item.add_marker(pytest.mark.xdist_group(_place_of_lab(item)))
            if missing := _missing(() if item.path.match(SHORT_LAB) else _PROGRAMS):
                item.add_marker(pytest.mark.skip(reason=missing))


@cache
def _missing(programs: tuple[str, ...]) -> str:
    try:
        require(*programs)
    except LabError as error:
        return str(error)
    return ""


def _place_of_lab(item: pytest.Item) -> str:
    """The file or folder whose fixture `lab` the test uses; without any, its own file.

    Most use the one of this folder, of which each process has its own: they are divided by their folders.
    A folder without a `conftest.py` goes with the one above it.
    """
    assert isinstance(item, pytest.Function)
    fixtures = item._fixtureinfo.name2fixturedefs.get("lab")
    if not fixtures:
        return item.path.name
    if fixtures[-1].baseid != "tests/lab":
        return fixtures[-1].baseid
    return next(folder.name for folder in item.path.parents if (folder / "conftest.py").exists())


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Show the last lines of the agents' logs with a failure; $PLAIT_TEST_LOGS is a folder for whole logs."""
    report = yield
    if report.failed and isinstance(item, pytest.Function):
        labs = [lab for lab in item.funcargs.values() if isinstance(lab, Lab) and lab.directory.exists()]
        for host in (host for lab in labs for host in lab.hosts.values()):
            report.sections.append((f"agent of {host.name}", host.log_tail()))
            if folder := os.environ.get("PLAIT_TEST_LOGS"):
                _keep_logs(host, Path(folder, re.sub(r"[^\w.-]+", "-", item.nodeid), host.name))
        for log in (log for lab in labs for log in sorted(lab.pool.directory.glob("*.log"))):
            report.sections.append((f"controller {log.stem}", "\n".join(log.read_text().splitlines()[-25:])))
    return report


def _keep_logs(host: LabHost, folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for log in (*host.directory.glob("*.log"), *host.switch.rundir.glob("*.log")):
        shutil.copyfile(log, folder / log.name)


@pytest.fixture(scope="session", autouse=True)
def _labs_go_down_on_termination() -> Iterator[None]:
    """SIGTERM ends the session in order, so that its labs are taken down."""

    def leave(number: int, frame: FrameType | None) -> None:
        raise KeyboardInterrupt

    before = signal.signal(signal.SIGTERM, leave)
    yield
    signal.signal(signal.SIGTERM, before)


def lab_name() -> str:
    """Unique among all labs of this machine that run at the same time."""
    return f"t{os.getpid()}-{next(_numbers)}"


@pytest.fixture
def bare() -> Iterator[Lab]:
    """Two hosts without agents."""
    with Lab.up(lab_name(), hosts=2) as lab:
        yield lab


@pytest.fixture(scope="session")
def lab() -> Iterator[Lab]:
    """Three hosts with agents, shared by all tests that leave it as they found it."""
    with three_hosts() as lab:
        yield lab


@contextmanager
def three_hosts() -> Iterator[Lab]:
    """With agents, each of which knows the way to the others."""
    with Lab.up(lab_name(), hosts=3) as lab:
        lab.start_agents()
        # Tunnels learn their next hops without a packet for them, a moment after the agents met.
        for host in lab.hosts.values():
            others = [other.address for other in lab.hosts.values() if other is not host]
            wait_until(partial(host.has_next_hops, *others), f"{host.name} knows where the others are")
        yield lab
        assert refused_by_datapaths(lab) == []


def refused_by_datapaths(lab: Lab) -> list[str]:
    """Return the log lines about invalid datapath flows. Their packets pass, but each by an upcall."""
    logs = (each for host in lab.hosts.values() for each in host.switch.rundir.glob("ovs-vswitchd.log"))
    lines = (line for log in logs for line in log.read_text(errors="replace").splitlines())
    return [line for line in lines if re.search(r"failed to put\S* \(Invalid argument\)", line)]


@pytest.fixture(scope="session")
def underlay(lab: Lab) -> Iterator[None]:
    """Captures the underlay of the shared lab from before its first endpoint on, and judges it at the end."""
    capture = Capture.start(lab)
    yield
    judged(capture, lab)


def judged(capture: Capture, lab: Lab) -> dict[str, Tally]:
    """By host, what tunnels carried: no ARP, no ND, no broadcast and no unknown unicast.

    No timing decides: a frame may go to any host where its receiver ever was, before or after.
    """
    places = lab.journal.places()
    tallies = {host: tally(carried(file.read_bytes()), places) for host, file in capture.stop().items()}
    unwanted = [
        f"{host}: {each.unknown_unicast} to unknown, {each.misdirected} to wrong places, "
        f"{example}; it begins with {example.beginning.hex()}; "
        f"networks with this VNI: {_made_by.get(example.vni)}; "
        f"the receiver is in: {[vni for vni, mac in places if mac == example.destination]}"
        for host, each in tallies.items()
        for example in each.examples
    ]
    if unwanted:
        raise FinalFailure("Tunnels carried what need never cross:\n" + "\n".join(unwanted))
    return tallies


@pytest.fixture
def network(lab: Lab, underlay: None, request: pytest.FixtureRequest) -> Iterator[MakeNetwork]:
    """Makes networks with subnets 10.0.0.0/24 and fd00:10::/64; removed, with their ports, after the test."""
    made: list[Network] = []

    def make(transport: Transport = Transport.VXLAN) -> Network:
        made.append(lab.network(f"net-{next(_numbers)}", "10.0.0.0/24", "fd00:10::/64", transport=transport))
        _made_by.setdefault(made[-1].vni, []).append(request.node.nodeid)
        return made[-1]

    yield make
    for each in made:
        # A test may have deleted it itself.
        with suppress(NotFound):
            lab.frontend.run(lambda intent, ref=each.id: intent.networks.delete(ref, cascade=True))


@pytest.fixture
def endpoint(lab: Lab, network: MakeNetwork) -> Iterator[MakeEndpoint]:
    """Makes endpoints with names of their own in the shared lab; removed after the test."""
    made: list[Endpoint] = []

    def make(network: Network, host: str, **options: object) -> Endpoint:
        name = f"e{next(_numbers)}"
        end = lab.endpoint(name, network=network.id, host=host, **options)  # type: ignore[arg-type]
        made.append(end)
        # Up is what its own host says; that the others know it too follows a moment later.
        ports = {port.id for port in lab.frontend.run(lambda intent: intent.ports.list(network=network.id))}
        others = [other for other in made if other.record.port in ports]
        for one, place in [(end, other.host) for other in others] + [(other, end.host) for other in others]:
            wait_until(partial(_knows, place, one.mac), f"{place.name} knows {one.name}")
        return end

    yield make
    for each in made:
        each.delete()


def wait_known(*ends: Endpoint) -> None:
    """Wait until these endpoints' hosts have flows to all of them. A port is up before other hosts do."""
    for end, other in permutations(ends, 2):
        wait_until(partial(_knows, other.host, end.mac), f"{other.host.name} knows {end.name}")


def _knows(host: LabHost, mac: str) -> bool:
    return f"dl_dst={mac}" in host.switch.ofctl("dump-flows", "br-int", f"table={Table.L2}")


@pytest.fixture
def container(lab: Lab) -> Iterator[MakeContainer]:
    """Makes namespaces with nothing in them, and returns their paths; removed after the test."""
    made: list[str] = []

    def make() -> str:
        name = lab.settings.namespace(f"c{next(_numbers)}")
        lab.journal.namespace(name)
        netns.ip_batch([f"netns add {name}"])
        netns.ip_batch(["link set lo up"], namespace=name)
        made.append(name)
        return str(netns.RUN_NETNS / name)

    yield make
    for name in made:
        if netns.exists(name):
            netns.ip_batch([f"netns del {name}"])
        lab.journal.namespace_gone(name)
