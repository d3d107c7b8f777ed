"""The driver refuses a service that belongs to other hosts, whatever Compose was told."""

import re
from functools import partial

import pytest
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import problems
from tests.lab.docker.outage import needs_store

from plait.diagnose.status import overview
from plait.lab.errors import CommandError
from plait.lab.waiting import wait_until
from plait.model.compose.applications import Machine
from plait.model.health.accepted_problems import identity_of

SERVER = "image: lab, command: [httpd, -f], stop_signal: SIGKILL, restart: always"


@pytest.fixture
def place(lab, engines):
    yield lambda service, *hosts: lab.frontend.run(lambda to: to.applications.place("pad", service, hosts))
    lab.frontend.run(lambda intent: intent.applications.delete("pad"))
    lab.host("h2").ask("moved", project="pad", folder="/pad", services=[])


@pytest.fixture
def compose(engines, network, place, tmp_path):
    """Compose on h2. No service waits for another, so Docker starts them at the same time."""
    place("db", "h1")
    place("app", "h1", "h2")
    (file := tmp_path / "compose.yaml").write_text(f"""\
name: pad
services:
  app: {{{SERVER}}}
  db: {{{SERVER}}}
  outside: {{{SERVER}, network_mode: none, profiles: [more]}}
networks: {{default: {{name: {network(hosts=("h2",))}, external: true}}}}
""")
    return partial(engines["h2"].compose, f"--file={file}")


def state(engines, service):
    return engines["h2"].ask("GET", f"/containers/pad-{service}-1/json")["State"]


def test_another_host_s_service_starts_only_by_compose_run_until_it_is_placed_here(engines, compose, place):
    with pytest.raises(CommandError, match="service pad/db belongs to h1, not to h2"):
        compose("up", "--detach")
    assert state(engines, "db")["StartedAt"].startswith("0001")
    assert "belongs" not in state(engines, "app")["Error"]
    compose("up", "--detach", "app")
    assert compose("run", "--rm", "-T", "db", "echo", "works").strip() == "works"
    place("db", "h2")
    compose("up", "--detach")
    assert state(engines, "db")["Running"]


@needs_store("the verdict")
def test_a_crash_loop_is_reported_until_the_container_is_removed(lab, compose, tmp_path):
    def is_reported():
        verdict = lab.frontend.run(lambda intent: overview(intent.store)).verdict
        return ("application-service-restarts", "pad:app@h2") in map(identity_of, verdict)

    (crashing := tmp_path / "crashing.yaml").write_text('services: {app: {command: [sh, -c, "exit 1"]}}')
    compose(f"--file={crashing}", "up", "--detach", "app")
    wait_until(is_reported, "the loop is reported", timeout_s=60, every_s=0.5)
    compose("rm", "--stop", "--force", "app")
    wait_until(lambda: not is_reported(), "the report ends")


@pytest.mark.slow
@needs_store("placing")
def test_a_changed_placement_is_reported_and_stops_no_running_container(lab, engines, compose, place):
    compose("up", "--detach", "app")
    place("app", "h1")
    wait_until(lambda: "'pad-app-1' runs here" in problems(lab, "h2"), "the host reports the container")
    assert state(engines, "app")["Running"]
    place("app", "h2")
    wait_until(lambda: problems(lab, "h2") == "ok", "the report ends")


@pytest.mark.slow
def test_a_start_without_the_driver_is_stopped_on_a_host_of_the_application(lab, engines, compose, place):
    place("outside", "h1")
    lab.host("h2").ask("moved", project="pad", folder="/pad", services=[], placed_in="default")
    compose("up", "--detach", "outside")
    wait_until(lambda: "'pad-outside-1' was stopped" in problems(lab, "h2"), "the host stops the container")
    assert not state(engines, "outside")["Running"]


@needs_store("the record of data")
def test_a_superseded_copy_loses_its_names_and_its_open_connections(lab, engines, compose, place, tmp_path):
    def in_app(script):
        return engines["h2"].docker("exec", "pad-app-1", "sh", "-c", script)

    def resolved():
        answers = (in_app(f"busybox nslookup -type=a {name}. || :") for name in ("db", "sql", "pad-db-1"))
        return [re.findall(r"Address: ([\d.]+)$", answer, re.MULTILINE) for answer in answers]

    def recorded():
        return lab.frontend.run(lambda to: to.applications.get("pad")).data_copies

    place("db", "h2")
    (with_data := tmp_path / "data.yaml").write_text(
        "services: {db: {volumes: [/data], networks: {default: {aliases: [sql]}}}}"
    )
    compose(f"--file={with_data}", "up", "--detach")
    wait_until(recorded, "the host records the data")
    assert [(copy.service, copy.paths) for copy in recorded()] == [("db", ("/data",))]
    shown = engines["h2"].ask("GET", "/containers/pad-db-1/json")
    ((network, former),) = shown["NetworkSettings"]["Networks"].items()
    assert resolved() == [[former["IPAddress"]]] * 3
    request = r"printf 'GET / HTTP/1.0\r\n\r\n'"
    in_app(f"busybox mkfifo /go; (cat /go; {request}) 2>&- | busybox nc db 80 >/answer 2>&1 &")
    wait_until(lambda: ":0050 01 " in in_app("cat /proc/net/tcp*"), "the client is connected")

    def hand_over(data):
        return data.handed_to(Machine("h1", "other"), now=1, term=0)

    place("db", "h1")
    lab.frontend.run(lambda to: to.applications.change_data("pad", "db", hand_over))
    wait_until(lambda: "'pad-db-1' is cut off" in problems(lab, "h2"), "the host cuts the copy off")
    devices = partial(engines["h2"].docker, "exec", "pad-db-1", "cat", "/proc/net/dev")
    wait_until(lambda: "eth0" not in devices(), "the container runs without its interface")
    assert in_app(": >/go; busybox timeout 2 wget -qO- http://db/ 2>&-; cat /answer") == ""
    create_network(network, engines["h1"])
    names = "--name=pad-db-1", "--network-alias=db", "--network-alias=sql"
    engines["h1"].docker("run", "--detach", f"--network={network}", *names, "lab", "httpd", "-f")
    successor = engines["h1"].ask("GET", "/containers/pad-db-1/json")["NetworkSettings"]["Networks"][network]
    wait_until(lambda: resolved() == [[successor["IPAddress"]]] * 3, "all names lead only to the new copy")
    place("db", "h2")
    with pytest.raises(CommandError, match="the data of service pad/db is on h1"):
        compose("restart", "db")
    place("db", "h1", "h2")
    with pytest.raises(CommandError, match="h2 would begin a separate copy"):
        compose("restart", "db")
