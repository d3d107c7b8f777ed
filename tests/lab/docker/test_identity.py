"""An image's labels, a build and Compose's hooks, with a real Docker. PLAIT_COMPOSE chooses a Compose."""

import os
import sys
from pathlib import Path
from signal import SIGTERM

import pytest
from tests.lab.docker.containers import SERVE, WAIT, problems, says, start, status
from tests.lab.docker.outage import needs_store

from plait.frontends.engines import labels
from plait.lab.errors import CommandError
from plait.lab.image import IMAGE, PAGE
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action, Direction

NEWEST = Path(os.environ.get("PLAIT_COMPOSE", Path(sys.prefix, "machines/compose/bin/docker-compose")))
FETCH = "wget -qO- http://db/"
BUILT = {"project": "pad", "service": "api", "version": "5.5.1"}
ROUTES = "traefik.enable=true traefik.http.routers.shop.rule=Host(`shop.example.com`)"
EVERY_LABEL = " ".join((*(f"{label}=app" for label in labels.ALL), ROUTES))


@pytest.fixture
def web(lab, engines, network):
    """A network in which `db` on h1 admits only the group `app`. The group `closed` has no egress."""

    async def create(intent):
        await intent.groups.create("app")
        await intent.groups.create("closed", egress=Action.DENY)
        await intent.groups.create("db")
        await intent.rules.add("db", Direction.INGRESS, remote_group="app")

    lab.frontend.run(create)
    name = network(hosts=("h1", "h2"))
    start(engines["h1"], name, "db", "--label=plait.groups=db", command=(*SERVE, "80"))
    yield name
    for engine in engines.values():
        if ids := engine.docker("ps", "--all", "--quiet").split():
            engine.docker("rm", "--force", *ids)
    for group in ("db", "closed", "app"):
        lab.frontend.run(lambda intent, group=group: intent.groups.delete(group))


def build(engine, folder: Path, tag: str, *lines: str, network: str = "none") -> str:
    (folder / "Dockerfile").write_text("\n".join((f"FROM {IMAGE}", *lines)))
    command = ("docker", "build", "--no-cache", f"--network={network}", f"--tag={tag}", str(folder))
    return run(command, env=engine.env | {"DOCKER_BUILDKIT": "0"})


def rebuild(engine, folder: Path, tag: str, *lines: str) -> None:
    """Build by the default builder. In containerd's store, that deletes the name's former image."""
    (folder / "Dockerfile").write_text("\n".join((f"FROM {IMAGE}", *lines)))
    engine.docker("build", f"--tag={tag}", str(folder))


def of_compose(**labels: str) -> list[str]:
    return [f"com.docker.compose.{name.replace('_', '-')}={value}" for name, value in labels.items()]


@needs_store("the groups")
def test_an_image_gains_nothing_by_its_labels(lab, engines, web, tmp_path):
    h2 = engines["h2"]
    build(h2, tmp_path, "evil", f"LABEL {EVERY_LABEL}")
    with pytest.raises(CommandError, match="image 'evil' sets the label"):
        h2.docker("run", "--rm", f"--network={web}", "evil", *FETCH.split())
    build(h2, tmp_path, "routed", f"LABEL {ROUTES}")
    h2.docker("run", "--detach", "--name=routed", f"--network={web}", "-lplait.groups=app", "routed", *WAIT)
    wait_until(lambda: "container 'routed' gets no routes" in status(lab), "the status has the problem")
    wait_until(lambda: says(h2, "exec", "routed", *FETCH.split()), "its operator's label is in force")


@pytest.mark.slow
@needs_store("the groups")
def test_an_image_s_label_is_a_notice_and_then_refused(lab, engines, web, tmp_path):
    h2, host = engines["h2"], lab.host("h2")
    build(h2, tmp_path, "evil", "LABEL plait.groups=app")
    host.kill_agent(SIGTERM)
    host.start_agent(docker=True, image_labels="notice")
    try:
        lab.wait_ready("h2")
        h2.docker("run", "--detach", "--name=evil", f"--network={web}", "evil", *WAIT)
        wait_until(lambda: says(h2, "exec", "evil", *FETCH.split()), "the label is in force")
        notice = "image 'evil' gives its containers the label 'plait.groups'"
        wait_until(lambda: notice in status(lab), "the status has the notice")
    finally:
        host.kill_agent(SIGTERM)
        host.start_agent(docker=True)
    wait_until(lambda: "image_labels refuses" in status(lab), "the running container is closed")


@pytest.mark.slow
@needs_store("the groups")
def test_images_that_were_deleted_without_an_agent_are_judged_as_before(lab, engines, web, tmp_path):
    h2, host = engines["h2"], lab.host("h2")
    host.kill_agent(SIGTERM)
    lines = dict.fromkeys(("same", "changed", "removed"), "LABEL build=1") | {
        "evil": "LABEL plait.routes=0.0.0.0/0"
    }
    try:
        for name, line in lines.items():
            rebuild(h2, tmp_path, name, line, f"ENV NAME={name}")
            h2.docker("create", f"--name={name}", f"--network={web}", "-lplait.groups=app", name, *WAIT)
            rebuild(
                h2, tmp_path, name, line.replace("1", "2") if name == "changed" else line, f"ENV NAME={name}"
            )
        h2.docker("rmi", "--force", h2.docker("images", "--quiet", "removed"))
        h2.docker("image", "prune", "--force")
    finally:
        lab.start_agents(docker=True)
    for name in ("same", "changed", "removed"):
        h2.docker("start", name)
        wait_until(lambda name=name: says(h2, "exec", name, *FETCH.split()), f"{name} has its group")
    with pytest.raises(CommandError, match=r"sets the label 'plait\.routes'"):
        h2.docker("start", "evil")
    wait_until(lambda: "image 'removed' can't be read" in status(lab), "the status has the notice")
    assert "image 'same'" not in status(lab)


@needs_store("the groups")
def test_a_build_has_its_network_s_groups(engines, web, tmp_path):
    h2, drivers = engines["h2"], ("--driver=plait", "--ipam-driver=plait")
    h2.docker("network", "create", *drivers, f"--opt=plait.network={web}", "--opt=plait.groups=app", "builds")
    assert PAGE.decode() in build(h2, tmp_path, "built", f"RUN {FETCH}", network="builds")


@needs_store("the groups")
def test_a_container_that_is_created_as_compose_creates_a_hook_reaches_the_database(engines, web, tmp_path):
    h2 = engines["h2"]
    build(h2, tmp_path, "pad-api", f"LABEL {' '.join(of_compose(**BUILT))}")
    own = (f"--label={label}" for label in ("plait.groups=app", *of_compose(config_hash="1", oneoff="False")))
    service = h2.docker("create", f"--network={web}", *own, "pad-api", "sleep", "600")
    hook = ("run", "--rm", f"--network={web}", f"--volumes-from={service}")
    assert h2.docker(*hook, "--network-alias=api", "pad-api", *FETCH.split()) == PAGE.decode()
    assert not says(h2, *hook, "pad-api", "nc", "-w", "1", "db", "80", "-e", "echo", "open")


@pytest.mark.slow
@pytest.mark.skipif(not NEWEST.exists(), reason="this checkout lacks Compose 5, which 'make gate' fetches")
@pytest.mark.parametrize("is_built", [False, True])
@needs_store("the groups")
def test_compose_s_hooks_have_the_rules_and_the_host_of_their_service(lab, engines, web, tmp_path, is_built):
    h2, image = engines["h2"], "pad-api" if is_built else IMAGE
    build(h2, tmp_path, "pad-api", f"LABEL {' '.join(of_compose(**BUILT | {'version': 'dev'}))}")
    other = start(engines["h1"], web, "other")
    server = f"image: {image}, command: [httpd, -f], stop_signal: SIGKILL"
    (file := tmp_path / "compose.yaml").write_text(f"""\
name: pad
services:
  api: {{{server}, labels: [plait.groups=app], pre_start: [{{command: [sh, -c, "{FETCH}"]}}]}}
  open: {{{server}, pre_start: [{{command: [ping, -c1, -W2, {other}]}}]}}
  worker: {{{server}, labels: [plait.groups=closed], pre_start: [{{command: [ping, -c1, -W2, {other}]}}]}}
  store: {{{server}, volumes: ["data:/data"], pre_start: [{{command: [sh, -c, "echo x >/data/file"]}}]}}
volumes: {{data: {{}}}}
networks: {{default: {{name: {web}, external: true}}}}
""")

    def up(service: str) -> None:
        run((str(NEWEST), f"--file={file}", "up", "--detach", service), env=h2.env)

    up("api")
    up("open")
    with pytest.raises(CommandError, match="pre_start"):
        up("worker")
    lab.frontend.run(lambda intent: intent.applications.place("pad", "store", ["h1"]))
    try:
        with pytest.raises(CommandError, match="service pad/store belongs to h1, not to h2"):
            up("store")
    finally:
        lab.frontend.run(lambda intent: intent.applications.delete("pad"))
    assert h2.docker("run", "--rm", "--volume=pad_data:/data", IMAGE, "sh", "-c", "echo /data/*") == "/data/*"
    assert problems(lab, "h2") == "ok"
