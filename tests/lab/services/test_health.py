"""The health of backends, found out by their hosts: of two tenants that have the same addresses."""

import http.server
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from types import TracebackType

import pytest

from plait.agent.api.calls import CallFailed
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.answering import TCP_PORT, UDP_PORT, Answering, family_of
from plait.lab.endpoint import Endpoint
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.codec import decode
from plait.model.security.policy import Action, Protocol
from plait.model.services import BackendHealth, Check, HealthCheck, Service, ServicePort
from plait.net.devices import namespaces
from plait.store import keys

ADDRESSES = ("10.0.0.9", "fd00:10::9")
SOON_MS, LATER_MS = 200, 3000
_numbers = count(1)


class Tenants:
    """Two, each with an endpoint on h1; both have the same addresses."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.networks: list[str] = []
        self.ends: list[Endpoint] = []
        for _ in range(2):
            name = f"tenant-{next(_numbers)}"
            self.networks.append(lab.network(name, "10.0.0.0/24", "fd00:10::/64").id)
            self.ends.append(self.endpoint(len(self.networks) - 1))

    def endpoint(self, tenant: int, *addresses: str, groups: tuple[str, ...] = ()) -> Endpoint:
        return self.lab.endpoint(
            f"he{next(_numbers)}",
            network=self.networks[tenant],
            host="h1",
            addresses=addresses or ADDRESSES,
            groups=groups,
        )

    @contextmanager
    def checked(
        self, end: Endpoint, check: HealthCheck, *, tenant: int = 0, addresses: tuple[str, ...] = ()
    ) -> Iterator["Judged"]:
        """A service with this endpoint behind it."""
        spec = ServiceSpec(
            name=f"checked-{next(_numbers)}",
            network=self.networks[tenant],
            ports=(ServicePort(Protocol.TCP, 80, TCP_PORT), ServicePort(Protocol.UDP, 53, UDP_PORT)),
            health=check,
            addresses=addresses,
        )
        made = self.lab.frontend.run(lambda intent: intent.services.create(spec))
        self.lab.frontend.run(lambda intent: intent.backends.add(made.id, end.record.port or ""))
        try:
            yield Judged(self.lab, made, end)
        finally:
            self.lab.frontend.run(lambda intent: intent.services.delete(made.id, cascade=True))

    def forget(self) -> None:
        for network in self.networks:
            self.lab.frontend.run(lambda intent, ref=network: intent.networks.delete(ref, cascade=True))
        for end in self.ends:
            end.remove()


class Judged:
    """A backend's health in the store."""

    def __init__(self, lab: Lab, service: Service, end: Endpoint) -> None:
        self._lab, self.service, self.end = lab, service, end

    def word(self) -> BackendHealth | None:
        state = self._state()
        return None if state is None else state[0]

    def revision(self) -> int:
        """The revision of the last commit of the health: writing the same again makes another one."""
        state = self._state()
        assert state is not None
        return state[1]

    def wait(self, *, alive: bool, host: str = "h1") -> None:
        def is_reported() -> bool:
            word = self.word()
            return word is not None and (word.is_alive, word.host) == (alive, host)

        wait_until(is_reported, f"{self.end.name} is {'alive' if alive else 'dead'} by {host}'s word")

    def _state(self) -> tuple[BackendHealth, int] | None:
        key = keys.backend_health(self.service.id, self.end.record.port or "")
        found = self._lab.frontend.run(lambda intent: intent.store.get([key])).items.get(key)
        return None if found is None else (decode(BackendHealth, found.value), found.revision)


class Web:
    """While the block lasts an endpoint answers every HTTP request with `status`, at all of its addresses."""

    def __init__(self, end: Endpoint) -> None:
        self.status = 200
        self.asked: set[str] = set()
        web = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                web.asked.add(self.path)
                self.send_response(web.status)
                self.end_headers()

            def log_message(self, format: str, *args: object) -> None:
                pass

        def serve(address: str) -> http.server.HTTPServer:
            kind = type("Server", (http.server.ThreadingHTTPServer,), {"address_family": family_of(address)})
            return kind((address, TCP_PORT), Handler)  # type: ignore[no-any-return]

        self._servers = netns.inside(end.namespace, lambda: [serve(each) for each in end.addresses])
        self._threads = [threading.Thread(target=each.serve_forever, daemon=True) for each in self._servers]

    def __enter__(self) -> "Web":
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        for each in self._servers:
            each.shutdown()
            each.server_close()


@pytest.fixture(scope="module")
def tenants(lab: Lab, underlay: None) -> Iterator[Tenants]:
    made = Tenants(lab)
    try:
        yield made
    finally:
        made.forget()


def often(check: Check, **words: object) -> HealthCheck:
    return HealthCheck(check, interval_ms=SOON_MS, timeout_ms=100, **words)  # type: ignore[arg-type]


@pytest.mark.parametrize("check", [Check.TCP, Check.UDP])
def test_each_tenants_backend_is_judged_by_itself_when_its_server_goes_and_comes_back(
    tenants: Tenants, check: Check
) -> None:
    one, other = tenants.ends
    with (
        tenants.checked(one, often(check)) as ours,
        tenants.checked(other, often(check), tenant=1) as theirs,
    ):
        with Answering(one):
            ours.wait(alive=True)
            theirs.wait(alive=False)
            stood = theirs.revision()
        ours.wait(alive=False)
        word = ours.word()
        assert word is not None
        assert word.reason == f"10.0.0.9:{UDP_PORT if check is Check.UDP else TCP_PORT}: Connection refused"
        with Answering(one):
            ours.wait(alive=True)
        assert theirs.revision() == stood


def test_a_server_that_listens_in_one_family_only_is_not_well_for_a_service_of_both(tenants: Tenants) -> None:
    one, _ = tenants.ends
    only_v4 = netns.inside(one.namespace, lambda: socket.create_server((one.v4, TCP_PORT)))
    with tenants.checked(one, often(Check.TCP)) as ours, only_v4:
        ours.wait(alive=False)
        word = ours.word()
        assert word is not None
        assert (
            word.reason
            == f"IPv4 answers, IPv6 does not ([{one.v6}]:{TCP_PORT}: Connection refused): listen on both"
        )


@pytest.mark.slow
def test_udp_backend_is_alive_when_it_is_silent_but_does_not_refuse(tenants: Tenants) -> None:
    one, _ = tenants.ends

    def silent() -> list[socket.socket]:
        made = [socket.socket(family_of(each), socket.SOCK_DGRAM) for each in one.addresses]
        for each, address in zip(made, one.addresses, strict=True):
            each.bind((address, UDP_PORT))
        return made

    check = HealthCheck(Check.UDP, interval_ms=100, timeout_ms=50)
    with tenants.checked(one, check, addresses=("10.0.0.200",)) as ours:
        ours.wait(alive=False)
        stood = ours.revision()
        # More than an endpoint's kernel refuses at once: then it is silent for up to a second.
        sent = counters(tenants.lab, "Udp")["OutDatagrams"]
        wait_until(lambda: counters(tenants.lab, "Udp")["OutDatagrams"] >= sent + 15, "it is asked")
        assert ours.revision() == stood
        with ExitStack() as stack:
            for each in netns.inside(one.namespace, silent):
                stack.enter_context(each)
            ours.wait(alive=True)
        ours.wait(alive=False)


@pytest.mark.slow
def test_a_web_server_is_alive_by_what_it_answers(tenants: Tenants) -> None:
    one, _ = tenants.ends
    with Web(one) as web, tenants.checked(one, often(Check.HTTP, path="/healthz?deep=1")) as ours:
        ours.wait(alive=True)
        assert web.asked == {"/healthz?deep=1"}
        web.status = 503
        ours.wait(alive=False)
        word = ours.word()
        assert word is not None
        assert word.reason == f"10.0.0.9:{TCP_PORT}/healthz?deep=1 answers with status 503"
        web.status = 302
        ours.wait(alive=True)


def test_a_dead_backend_costs_one_failed_check_until_all_hosts_know_it(tenants: Tenants) -> None:
    one, _ = tenants.ends
    check = HealthCheck(Check.TCP, interval_ms=LATER_MS, timeout_ms=LATER_MS)
    with tenants.checked(one, check) as ours:
        with Answering(one):
            ours.wait(alive=True)
            before = refused(tenants.lab)
        ours.wait(alive=False)
        # The first that fails, of IPv4 and of IPv6; the next check would begin an interval later.
        assert refused(tenants.lab) - before == len(one.addresses)


def test_an_endpoint_that_nobody_may_reach_is_checked_all_the_same(tenants: Tenants) -> None:
    lab = tenants.lab
    group = lab.frontend.run(
        lambda intent: intent.groups.create("closed", isolated=True, ingress=Action.DENY, egress=Action.DENY)
    )
    with ExitStack() as stack:
        closed = tenants.endpoint(0, "10.0.0.77", "fd00:10::77", groups=(group.id,))
        stack.callback(closed.delete)
        stack.enter_context(Answering(closed))
        ours = stack.enter_context(tenants.checked(closed, often(Check.TCP)))
        ours.wait(alive=True)
    lab.frontend.run(lambda intent: intent.groups.delete(group.id))


@pytest.mark.slow
@pytest.mark.parametrize("disturb", ["agent", "switch"])
def test_restarts_of_agent_and_switch_change_no_word(tenants: Tenants, disturb: str) -> None:
    one, other = tenants.ends
    lab, host = tenants.lab, tenants.lab.host("h1")
    with (
        Answering(one),
        tenants.checked(one, often(Check.TCP)) as ours,
        tenants.checked(other, often(Check.TCP), tenant=1) as theirs,
    ):
        ours.wait(alive=True)
        theirs.wait(alive=False)
        stood = ours.revision(), theirs.revision()
        if disturb == "agent":
            host.kill_agent(signal.SIGKILL)
            host.start_agent()
        else:
            host.restart_vswitchd()
        lab.wait_ready("h1")
        wait_checked(lab, 6)
        assert (ours.revision(), theirs.revision()) == stood


def test_the_word_goes_with_the_backend_to_its_new_host_and_away_with_it(tenants: Tenants) -> None:
    with ExitStack() as stack:
        mover = tenants.endpoint(0, "10.0.0.78", "fd00:10::78")
        stack.callback(mover.delete)
        stack.enter_context(Answering(mover))
        ours = stack.enter_context(tenants.checked(mover, often(Check.TCP)))
        ours.wait(alive=True)
        mover.move("h2")
        ours.wait(alive=True, host="h2")
        tenants.lab.frontend.run(
            lambda intent: intent.backends.remove(ours.service.id, mover.record.port or "")
        )
        wait_until(lambda: ours.word() is None, "the health record of the former backend is gone")


@pytest.mark.slow
def test_a_namespace_that_somebody_damages_is_repaired_and_checks_go_on(tenants: Tenants) -> None:
    one, _ = tenants.ends
    lab, place = tenants.lab, tenants.lab.host("h1").services
    with Answering(one), tenants.checked(one, often(Check.TCP)) as ours:
        ours.wait(alive=True)
        stood = ours.revision()
        for damage in ("link del eth0", "route flush table 10", "rule del pref 100", "link set eth0 down"):
            subprocess.run(["ip", "-n", place.namespace, *damage.split()], check=True)
            wait_checked(lab, 4)
        assert ours.revision() == stood


def refused(lab: Lab) -> int:
    """How many connections of h1's own services failed so far."""
    return counters(lab, "Tcp")["AttemptFails"]


def wait_checked(lab: Lab, times: int) -> None:
    """Wait until so many more of them were opened."""

    def opened() -> int:
        so_far = counters(lab, "Tcp")
        return so_far["ActiveOpens"] - so_far["AttemptFails"]

    before = opened()
    wait_until(lambda: opened() >= before + times, f"{times} more checks succeed")


def counters(lab: Lab, protocol: str) -> dict[str, int]:
    """Return the counters of the namespace of h1's services (RFC 4022, RFC 4113)."""
    read = Path("/proc/thread-self/net/snmp").read_text
    text = netns.inside(lab.host("h1").services.namespace, read)
    names, values = (line.split()[1:] for line in text.splitlines() if line.startswith(protocol + ":"))
    return dict(zip(names, map(int, values), strict=True))


@pytest.mark.slow
def test_a_host_whose_services_can_not_be_made_says_so_and_makes_them_once_it_can(bare: Lab) -> None:
    host = bare.host("h1")
    in_the_way = namespaces.NAMED / host.services.namespace
    in_the_way.mkdir()
    try:
        for each in bare.hosts.values():
            each.start_agent()
        bare.wait_ready("h2")
        wait_until(lambda: "host services" in components(host), "h1 tried")
        state = components(host)["host services"]
        assert str(in_the_way) in state
        assert "option host_services" in state
        bare.network("blue", "10.0.0.0/24")
        one, two = (bare.endpoint(f"on-{name}", network="blue", host=name) for name in bare.hosts)
        wait_until(lambda: two.reaches(one.v4), "h2 knows where the other one is")
        assert not one.reaches("10.0.0.1")
        assert two.reaches("10.0.0.1")
    finally:
        in_the_way.rmdir()
    bare.wait_ready("h1")
    wait_until(lambda: one.reaches("10.0.0.1"), "the gateway's address is answered")


def components(host: LabHost) -> dict[str, str]:
    """Return the agent's state of its components."""
    try:
        return dict(host.ask("status")["components"])
    except CallFailed:
        return {}
