"""`plait docker move` on hosts without an agent."""

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.containers import says
from tests.lab.reference.folders import NOTES, Folder
from tests.lab.reference.releases import api, server, write

from plait.lab.engine import start_engines
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4

pytestmark = pytest.mark.slow

FILES = NOTES | {"compose.override.yaml": "services: {app: {dns: 192.0.2.53, dns_opt: ['ndots:2']}}"}


@pytest.fixture
def lab():
    with Lab.up(lab_name(), hosts=2) as lab:
        lab.pool.start(controllers=1, docker=True)
        yield lab


def test_a_project_is_split_and_guarded_and_moved_back(lab, tmp_path):
    engines = start_engines(lab.hosts.values())
    h1, h2 = (Folder(engine, tmp_path / name / "notes") for name, engine in engines.items())
    h1.write(FILES)
    h1.compose("up", "-d")
    h1.engine.docker("exec", "notes-db-1", "sh", "-c", "echo kept >/data/note")
    h1.engine.docker("commit", "notes-db-1", "newer")
    before = h1.running()
    for change, reason in {"image: newer": "another image", "ports: ['81:80']": "80/tcp at 0.0.0.0"}.items():
        h1.write({"compose.override.yaml": f"services: {{db: {{{change}}}}}"})
        assert reason in h1.move("db", code=1)
    assert (h1.running(), h1.drivers()) == (before, {"bridge"})

    for folder, services in ((h1, ["db"]), (h2, ["app", "sidecar"])):
        folder.write(FILES)
        folder.move(*services, PLAIT_SOCKET=str(tmp_path / "absent"))
    assert (h2.note(), h2.placement()) == ("kept", {"app": ["h2"], "db": ["h1"], "sidecar": ["h2"]})
    before = h1.running()
    h1.compose("up", "-d")
    h1.move()
    assert (h1.running(), h1.drivers()) == (before, {"plait"})
    h2.write({"all.yaml": (h2.path / "compose.plait.yaml").read_text().partition("\nservices:")[0]})
    assert "belongs to h1" in h2.compose("--file=compose.yaml", "--file=all.yaml", "up", "-d", "db", code=1)
    (h2.path / "all.yaml").unlink()

    for folder in (h2, h1):
        folder.move("--undo")
        assert (folder.files(), "plait" in folder.drivers()) == (FILES, False)
    assert (h1.note(), h2.running(), h1.placement()) == ("kept", {}, {})


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_moved_project_has_egress_only_if_its_bridge_had(tmp_path, is_closed):
    def has_egress():
        return bool(says(engine, "exec", "notes-app-1", "ping", "-c", "1", "-W", "2", FAR_V4))

    with Lab.up(lab_name(), hosts=1, provider=True) as lab:
        lab.enable_host_uplink()
        lab.pool.start(docker=True)
        engine = start_engines(lab.hosts.values())["h1"]
        folder = Folder(engine, tmp_path / "notes")
        folder.write({"compose.yaml": "services: {app: {image: lab, command: sleep 600, stop_signal: KILL}}"})
        folder.compose("up", "-d")
        if is_closed:
            engine.host.run("iptables", "-I", "DOCKER-USER", "-i", "br-+", "-j", "DROP")
        assert has_egress() != is_closed
        for _ in range(2):
            folder.move()
            driver = engine.ask("GET", "/networks/notes_default")["Driver"]
            assert (driver, has_egress()) == ("plait", not is_closed)
            folder.compose("down")


def test_a_project_is_deployed_and_rolled_back(lab, tmp_path):
    h1 = Folder(start_engines([lab.host("h1")])["h1"], tmp_path / "notes")
    services = {"api": api(), "worker": server()}
    write(h1, services)
    h1.compose("up", "-d")
    assert "stop and start" not in h1.deploy("--dry-run")
    h1.deploy()
    write(h1, {"api": api("v2"), "worker": server("exit 1")})
    assert "rolling update of api" in h1.deploy(code=1)
    assert (h1.drivers(), h1.compose("exec", "-T", "worker", "wget", "-qO-", "http://api/")) == (
        {"plait"},
        "v1",
    )
