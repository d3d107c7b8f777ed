"""`plait docker move`, with Dockers whose daemon.json does not have Plait's resolver."""

import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from signal import SIGTERM
from tempfile import TemporaryDirectory

import pytest
from tests.lab.host_uplink.edge import rules
from tests.lab.reference.folders import NOTES, SERVER, Folder, paste
from tests.lab.reference.images import EXAMPLE
from tests.lab.reference.judge import observe, observe_the_bridge
from tests.lab.reference.shop import AGENT_OPTIONS, PAYMENT_NAME, SPREAD, TOGETHER, Shop, rented_servers
from tests.support.guide_blocks import blocks_below

from plait.lab.host import plait_command
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow
FORMER_SCRIPT = Path(__file__).with_name("deploy-0.5.0.sh")
"""Users have copied it into their projects."""


@pytest.fixture(scope="module")
def servers():
    with rented_servers(docker_dns=[FAR_V4]) as servers:
        yield servers


@pytest.fixture(scope="module", autouse=True)
def lab(servers):
    return servers.lab


@pytest.fixture
def notes(folders):
    """A small project, which runs on h1's bridge."""
    for folder in folders:
        folder.write(NOTES)
    folders[0].compose("up", "-d")
    folders[0].engine.docker("exec", "notes-db-1", "sh", "-c", "echo kept >/data/note")
    return folders[0]


def test_the_shop_is_split_and_moved_back_with_one_command_on_each_host(servers, folders):
    h1, h2 = folders
    for folder in folders:
        shutil.copytree(EXAMPLE, folder.path, dirs_exist_ok=True)
        folder.write({".env": f"PAYMENT_URL=http://{PAYMENT_NAME}/\n"})
    together, spread = (Shop(servers, hosts, driver="bridge") for hosts in (TOGETHER, SPREAD))
    h1.compose("up", "--wait")
    on_the_bridge, files = observe_the_bridge(together), h1.files()

    before = h1.running()
    h1.move("web", "stamp", "db", "cache")
    h2.move("api", "worker")
    assert h1.running() == {name: before[name] for name in ("web", "db", "cache")}

    def is_healthy():
        states = (spread.inspect(name)["State"] for name in ("web", "api"))
        return all(each["Health"]["Status"] == "healthy" for each in states)

    wait_until(is_healthy, "the shop is healthy", timeout_s=120, every_s=1)
    assert observe(spread) == on_the_bridge
    for folder in folders:
        before = folder.running()
        folder.compose("up", "-d")
        # This Compose recreates nginx once, because it has lost its dependency.
        assert (folder.running() | {"web": ""}, folder.drivers()) == (before | {"web": ""}, {"plait"})
        assert {SPREAD[name] for name in before} == {folder.engine.host.name}
    assert servers.plait("why", "shop/api", "shop/db", "--port=5432", host="h2").startswith("passes")

    assert "another host has the data of db" in h2.move("--undo")
    h1.move("--undo")
    assert (h1.files(), h1.drivers(), h2.files(), h2.running()) == (files, {"bridge"}, files, {})
    wait_until(lambda: together.request("/api/health").status == 200, "the API runs", timeout_s=60, every_s=1)
    assert together.buy("milk")["id"] == 3


def test_the_script_deploys_from_fresh_folders_on_both_hosts_without_a_failed_request(servers, folders):
    h1, h2 = folders
    shop = Shop(servers, driver="bridge")

    def check_out(version, migration="SELECT 1"):
        for folder in folders:
            shutil.rmtree(folder.path)
            shutil.copytree(EXAMPLE, folder.path)
            folder.run("sed", "-i", "s/api api;/api api.plait.internal;/", "nginx.conf")
            folder.write(
                {
                    ".env": f"PAYMENT_URL=http://{PAYMENT_NAME}/\n",
                    "compose.override.yaml": "services: {api: {labels: {plait.service: 'api:8000'}}, "
                    "seed: {image: lab, command: [sleep, '0']}}",
                    "app/Dockerfile": "FROM shop-base\nCOPY . /app/\n",
                    f"app/migrations/{version}.sql": migration,
                }
            )

    def deploy(code):
        with ThreadPoolExecutor() as pool:
            jobs = [
                pool.submit(folder.run, "./deploy.sh", code=code, DOCKER_BUILDKIT="0") for folder in folders
            ]
            while not all(job.done() for job in jobs):
                assert shop.buy("tea")["state"] == "paid"
        print(*(outputs := [job.result() for job in jobs]))
        assert all(('table "absent" does not exist' in output) == bool(code) for output in outputs)
        return [folder.running() for folder in folders]

    check_out(1)
    for folder in folders:
        folder.engine.docker("tag", "shop-api", "shop-base")
    h1.move("web", "stamp", "db", "cache", "api")
    h2.move("api", "worker", "seed")
    h1.compose("up", "--wait")
    first = [folder.running() for folder in folders]
    check_out(2)
    second = deploy(0)
    changed = [
        {name for name, _ in old.items() ^ new.items()} for old, new in zip(first, second, strict=True)
    ]
    assert changed == [{"api"}, {"api", "worker"}]
    check_out(3, "DROP TABLE absent")
    assert deploy(1) == second


@pytest.mark.parametrize("copied", [EXAMPLE / "deploy.sh", FORMER_SCRIPT], ids=["present", "former"])
def test_a_user_in_docker_s_group_deploys_with_the_guide_s_line_for_sudo(folders, copied):
    engine, page = folders[0].engine, (EXAMPLE.parents[1] / "docs/how-to/deploy.md").read_text()
    (line,) = re.findall(r"^ci (ALL=.*)/usr/bin/plait$", page, re.MULTILINE)
    api = f"{SERVER}, hostname: '${{VERSION:?}}', healthcheck: {{test: [CMD, sleep, '0'], interval: 3s}}"
    job = "image: lab, command: [sleep, '0'], profiles: [jobs]"
    with TemporaryDirectory() as home:
        h1 = Folder(engine, Path(home, "shop"))
        h1.write({"compose.yaml": f"services: {{api: {{{api}}}, migrate: {{{job}}}}}"})
        shutil.copy(copied, h1.path / "deploy.sh")
        # The file with a user's logins also has this setting, which shows in each container.
        Path(home, "config.json").write_text('{"proxies": {"default": {"noProxy": "mine"}}}')
        Path(home, ".docker").symlink_to(".")
        h1.run("sh", "-ec", "touch ../docker.sock; chown -hR nobody ..; mkdir ../sudoers")
        # The mounts are in the command's own namespace. The user can't enter the lab's folder.
        script = f"""mount --bind ../sudoers /etc/sudoers.d; mount --bind {engine.socket} ../docker.sock
            setpriv --reuid=nobody --regid=nogroup --groups={engine.socket.stat().st_gid} \
                env -u DOCKER_CONFIG HOME={home} sh deploy.sh"""
        deploy, variables = (
            ("unshare", "-m", "sh", "-ec", script),
            {"DOCKER_HOST": f"unix://{home}/docker.sock"},
        )
        assert "a password is required" in h1.run(*deploy, code=1, **variables)
        Path(home, "sudoers/plait").write_text(f"nobody {line}{plait_command()}\n")
        for version in ("v1", "v2"):
            h1.run(*deploy, VERSION=version, **variables)
            shown = engine.docker("exec", engine.docker("ps", "-q"), "sh", "-c", "hostname; echo $NO_PROXY")
            assert shown.split() == [version, "mine"]
        assert (h1.drivers(), (h1.path / "compose.plait.yaml").owner()) == ({"plait"}, "nobody")


def test_a_copy_of_the_former_script_deploys_and_prints_the_last_lines_of_a_failed_container(folders):
    h1, job = folders[0], {"image": "lab", "command": ["sleep", "0"], "profiles": ["jobs"]}

    def deploy(code, broken=None, **more):
        """`broken` prints its reason and exits. The others serve."""
        check = {"test": ["CMD", "cat", "/ready"], "interval": "1s"}
        scripts = dict.fromkeys(("api", "worker", "db"), "echo >/ready; exec sleep 600")
        scripts |= {broken: f"echo {broken} lacks a key >&2; exit 3"} if broken else {}
        services = {
            name: {
                "image": "lab",
                "command": ["sh", "-c", script],
                "healthcheck": check,
                "stop_signal": "KILL",
            }
            for name, script in scripts.items()
        }
        services["worker"] |= more
        h1.write({"compose.yaml": json.dumps({"services": {**services, "migrate": job}})})
        return h1.run("sh", str(FORMER_SCRIPT), code=code)

    deploy(0)
    assert "api lacks a key\nthe new api is not healthy" in deploy(1, "api")
    assert re.search(r"worker lacks a key\ncontainer \S+worker-1 exited 3", deploy(1, "worker"))
    assert "db lacks a key\ncontainer " in deploy(
        1, "db", depends_on={"db": {"condition": "service_healthy"}}
    )


def test_the_first_move_changes_no_container_and_the_next_one_deploys(notes):
    notes.compose("up", "-d", "debug")
    notes.compose("stop", "debug", "sidecar")
    before = notes.running()
    notes.move(KEY="other")
    assert (notes.running(), notes.drivers(), notes.note()) == (before, {"plait"}, "kept")
    assert notes.files()[".env"] == NOTES[".env"]
    notes.move()
    assert notes.running().items() > before.items()
    notes.move(KEY="other")
    assert "KEY=other" in notes.engine.docker("inspect", "notes-app-1")
    assert notes.running()["db"] == before["db"]
    assert "belongs to project 'notes'" in notes.move("--project-name=staging", code=1)
    notes.move("--undo")
    assert (notes.files(), notes.drivers(), notes.note()) == (NOTES, {"bridge"}, "kept")
    notes.engine.docker("start", "notes-debug-1")
    assert notes.placement() == {}
    assert "is not moved" in notes.move("--undo", code=1)


def test_the_first_move_keeps_a_container_s_image_and_the_address_of_its_port(folders):
    h1, service = folders[0], SERVER.replace("lab", "pg")
    h1.write({"compose.yaml": f"services: {{db: {{{service}, ports: ['${{BIND:-0.0.0.0}}:5432:80']}}}}"})
    h1.engine.docker("tag", "lab", "pg")
    h1.compose("up", "-d", BIND="127.0.0.1")
    newer = h1.engine.docker("commit", "notes-db-1", "pg")
    inspect = "inspect", "-f={{.Image}} {{.HostConfig.PortBindings}} {{.State.StartedAt}}", "notes-db-1"
    before = h1.engine.docker(*inspect)
    h1.move()
    assert (h1.engine.docker(*inspect), h1.drivers(), newer in before) == (before, {"plait"}, False)
    assert "127.0.0.1" in h1.run(plait_command(), "published", "list")
    h1.move()
    assert newer in h1.engine.docker(*inspect)


def test_the_move_names_what_will_stop_working_before_it_stops_anything(folders):
    h1 = folders[0]
    db = f"db: {{{SERVER}, networks: {{default: {{ipv4_address: 172.39.0.9}}}}}}"
    proxy = "proxy: {image: lab, command: [sleep, '999'], stop_signal: SIGKILL, network_mode: host}"
    network = "{ipam: {config: [{subnet: 172.39.0.0/24}]}}"
    h1.write({"compose.yaml": f"{{services: {{{db}, {proxy}}}, networks: {{default: {network}}}}}"})
    h1.compose("up", "-d")
    warnings, _ = h1.move("db").split("adopt network")
    assert "172.39.0.0/24 is public" in warnings
    assert "'proxy' has network_mode host, so it can't reach db" in warnings


def test_the_second_host_starts_no_second_database(notes, folders):
    h2 = folders[1]
    notes.move("db")
    assert "service 'db' runs on h1" in h2.move(code=1)
    h2.write(notes.files())
    assert "service 'db' runs on h1" in h2.move(code=1)
    assert "would get a separate copy" in h2.move("--all", code=1)
    assert "begin a separate copy of db" in h2.move("--all", "--accept-data=db", "--dry-run")
    h2.move("app")
    h2.compose("down")
    h2.compose("up", "-d", "app", "db")
    h2.move()
    assert (set(h2.running()), h2.drivers(), h2.note()) == ({"app"}, {"plait"}, "kept")


def test_a_host_joins_with_a_warning_if_another_project_s_bridge_has_the_subnet(notes, folders):
    h2 = folders[1]
    notes.move("db")
    (pool,) = notes.engine.ask("GET", "/networks/notes_default")["IPAM"]["Config"]
    h2.engine.docker("network", "create", f"--subnet={pool['Subnet']}", "other")
    h2.engine.docker("run", "-d", "--name=other", "--network=other", "-p=8002:80", "lab", "httpd", "-f")
    h2.write({"compose.override.yaml": "services: {app: {ports: ['8001:80']}}"})
    try:
        assert "overlaps" in h2.move("app")
        assert h2.note() == "kept"
        for port in (8001, 8002):
            assert h2.run("curl", "-sSm10", "--noproxy", "*", f"http://127.0.0.1:{port}/") == "it works"
    finally:
        h2.engine.docker("rm", "-f", "other")
        h2.engine.docker("network", "rm", "other")


def test_no_deployment_tool_starts_a_second_database(notes, folders):
    h2 = folders[1]
    notes.move("db")
    files = "--file=compose.yaml", "--file=compose.override.yaml"
    told = h2.move(*files, "app", "sidecar").partition("from now on, run: ")[2].splitlines()[0]
    before = h2.running()
    h2.run("sh", "-c", told)
    assert h2.running() == before
    h2.write({".env": "A=b"})
    calls = (
        "docker compose up -d",
        f"cd / && docker compose --project-directory {h2.path} up -d",
        "docker compose -p notes -f compose.yaml --env-file .env up -d --force-recreate --remove-orphans",
        "docker compose -f compose.yaml down && docker compose -f compose.yaml up -d",
        "docker start notes-db-1",
    )
    for call in calls:
        assert "service notes/db belongs to h1, not to h2" in h2.run("sh", "-c", call, code=1)
        assert ("db" in h2.running(), h2.drivers()) == (False, {"plait"})
    assert "copy" not in h2.move()
    assert (set(h2.running()), h2.note()) == ({"app", "sidecar"}, "kept")
    assert "kept" in notes.compose("run", "--rm", "-T", "app", "wget", "-qO-", "http://db/data/note")


def test_two_hosts_deploy_a_new_project_at_once_and_add_and_move_a_service(servers, folders):
    h2 = folders[1]
    for folder in folders:
        folder.write(NOTES)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda folder, names: folder.move(*names), folders, (["db"], ["app", "sidecar"])))
    assert h2.engine.docker("exec", "notes-app-1", "wget", "-qO-", "http://db/") == "it works"
    for folder in folders:
        folder.write({"compose.override.yaml": f"services: {{mailer: {{{SERVER}, volumes: [/spool]}}}}"})
    assert "'plait docker move --add mailer --only'" in h2.move()
    assert any("'mailer' has no host, and runs nowhere" in problem for problem in servers.problems())
    h2.move("--add", "mailer")
    assert set(before := h2.running()) == {"app", "sidecar", "mailer"}
    h2.engine.docker("exec", "notes-mailer-1", "sh", "-c", "echo hello >/spool/mail")
    assert "has the data of mailer, but not that of db" in h2.move("--undo", code=1)
    assert h2.running() == before
    servers.plait("application", "place", "notes", "mailer", "h1")
    assert "still runs on h2" in folders[0].move(code=1)
    h2.move()
    assert "no volume for '/spool'" in folders[0].move(code=1)
    folders[0].move("--accept-data", "mailer")
    assert [set(folder.running()) for folder in folders] == [{"db", "mailer"}, {"app", "sidecar"}]
    servers.wait_until_well()


def test_a_service_that_returns_to_its_host_finds_its_anonymous_volume(servers, notes):
    assert "the data of service 'db' stays on this host" in notes.move("app")
    servers.plait("application", "place", "notes", "db", "h2")
    notes.compose("up", "-d", "--remove-orphans", "app", "db", code=1)
    notes.move()
    assert set(notes.running()) == {"app"}
    notes.move("--all")
    assert notes.note() == "kept"
    assert notes.engine.docker("inspect", "-f={{.HostConfig.RestartPolicy.Name}}", "notes-db-1") == "always"


def test_containers_that_a_command_has_scaled_keep_their_anonymous_volumes(notes):
    notes.compose("up", "-d", "--scale=db=2")
    notes.engine.docker("exec", "notes-db-2", "sh", "-c", "echo second >/data/note")
    for arguments in ((), ("--undo",)):
        notes.move(*arguments)
        assert notes.engine.docker("exec", "notes-db-2", "cat", "/data/note") == "second"


def test_a_service_with_ndots_finds_the_other_host_s(notes, folders):
    h2 = folders[1]
    notes.move("db")
    h2.write({"compose.override.yaml": "services: {app: {dns_opt: ['ndots:2'], dns_search: corp.example}}"})
    h2.move("app")
    assert "corp.example" in h2.engine.docker("exec", "notes-app-1", "cat", "/etc/resolv.conf")
    assert h2.note() == "kept"


def test_nothing_stops_when_the_move_is_refused(notes):
    before = notes.running()

    def refused(says, *arguments, **variables):
        files = notes.files()
        (line,) = notes.move(*arguments, code=1, **variables).splitlines()
        assert says in line
        assert (notes.running(), notes.files(), notes.drivers()) == (before, files, {"bridge"})

    refused("has no service 'ap'", "ap")
    refused("needs 'app' on its own host", "sidecar")
    refused("compose.override.yaml: name all its files", "-f", "compose.yaml")
    with rules(notes.engine.host, "INPUT", "-i br-+ -p tcp --dport 7001 -j DROP"):
        refused("give the device plait-host the same rules as br-")
    for says, label in {
        "'absent'": "plait.groups: absent",
        "allow is empty": "plait.http: a.example, plait.http.allow: ''",
    }.items():
        notes.write({"compose.override.yaml": f"services: {{app: {{labels: {{{label}}}}}}}"})
        refused(says)


def test_a_move_with_another_host_s_docker_is_refused(notes, folders):
    h2 = folders[1]
    notes.move("db")
    h2.move("app")
    before, remote = (notes.running(), h2.running()), f"unix://{h2.engine.socket}"
    for command in (("move",), ("move", "--undo"), ("adopt", "--undo", "--all")):
        assert "does not lead to" in notes.run(
            plait_command(), "docker", *command, code=1, DOCKER_HOST=remote
        )
    notes.run("docker", "context", "create", "h2", f"--docker=host={remote}")
    notes.run("docker", "context", "use", "h2")
    assert "current context" in notes.run("env", "-u", "DOCKER_HOST", "plait", "docker", "move", code=1)
    (link := notes.path.parent / "s").symlink_to(notes.engine.socket)
    notes.move(DOCKER_HOST=f"unix://{link}")
    assert (notes.running(), h2.running()) == before


def test_a_move_applies_the_changed_network_of_the_files(servers, folders):
    h1, h2 = folders
    servers.plait("group", "create", "closed", "--isolated")

    def define(network):
        for folder in folders:
            services = f"{{web: {{{SERVER}}}, db: {{{SERVER}}}}}"
            folder.write({"compose.yaml": f"{{services: {services}, networks: {{default: {{{network}}}}}}}"})

    def on_web(command):
        return h1.engine.docker("exec", "notes-web-1", "sh", "-c", command)

    def reaches_db():
        print(answer := on_web("busybox timeout 10 wget -qO- http://db/ 2>&1; true"))
        return "it works" in answer

    define("")
    h1.compose("up", "-d")
    h1.compose("stop")
    assert h1.move("--dry-run").partition("SERVICE")[0] == h1.move().partition("SERVICE")[0]
    before = h1.running()
    assert (set(before), reaches_db()) == ({"db", "web"}, True)
    for network, is_applied in {
        "driver_opts: {plait.groups: closed}": lambda: not reaches_db(),
        "labels: {team: a}": reaches_db,
        "ipam: {config: [{subnet: 10.66.0.0/24}]}": lambda: "10.66.0." in on_web("ip address"),
        "internal: true": lambda: "default" not in on_web("ip route") and reaches_db(),
    }.items():
        define(network)
        assert "change network notes_default" in h1.move()
        assert (is_applied(), h1.running()) == (True, before)
        assert h1.move().startswith("SERVICE")
    h1.compose("down")
    define("")
    h1.move("web")
    h2.move("db")
    assert "default" in on_web("ip route")
    define("internal: true")
    assert "(internal), but it is shared with h2" in h1.move(code=1)
    define("name: renamed, internal: true")
    for folder in folders:
        folder.move()
    assert ("default" in on_web("ip route"), reaches_db()) == (False, True)
    define("name: renamed, internal: true, driver_opts: {plait.groups: closed}")
    h2.move()
    assert not reaches_db()


def test_an_override_that_was_written_through_the_link_is_kept_and_deployed(folders):
    h1, own = folders[0], {"docker-compose.override.yaml": "services: {web: {hostname: mine}}"}
    h1.write({"compose.yaml": f"services: {{web: {{{SERVER}}}, db: {{{SERVER}}}}}"})
    h1.move("web")
    h1.write(own)
    h1.move()
    assert h1.engine.docker("exec", "notes-web-1", "hostname") == "mine"
    assert (h1.compose("config", "--services"), own.items() <= h1.files().items()) == ("web\n", True)


def test_a_second_move_has_no_step_until_an_env_file_changes(folders):
    h1, services = folders[0], f"services: {{web: {{{SERVER}, env_file: web.env}}, db: {{{SERVER}}}}}"
    h1.write({"compose.yaml": services, "web.env": "PRICE='5$ or $6'\nOLD=1\n"})
    assert "start web" in h1.move("web")
    assert "start web" not in h1.move()
    h1.write({"web.env": "PRICE='5$ or $6'\n"})
    assert "start web" in h1.move()
    assert "OLD" not in h1.engine.docker("inspect", "-f{{.Config.Env}}", "notes-web-1")


def test_a_failed_deployment_names_what_is_down_and_keeps_the_log(notes):
    notes.move()
    job = {"image": "lab", "command": ["sh", "-c", "echo no such table; exit 2"]}
    app = {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}}
    notes.write({"compose.override.yaml": json.dumps({"services": {"migrate": job, "app": app}})})
    output = notes.move(code=1)
    assert "running here: db; not running: app, migrate, sidecar" in output
    assert re.search(r"^migrate-1 +\| no such table$", output, re.MULTILINE)
    assert set(notes.running()) == {"db"}
    assert "no such table" in notes.compose("logs", "migrate")


def test_a_killed_move_is_finished_by_the_next(notes):
    with notes.start(plait_command(), "docker", "move") as process:
        assert any(line.startswith("adopt network") for line in process.stdout)
        process.kill()
    notes.move()
    assert (notes.drivers(), notes.note()) == ({"plait"}, "kept")


def test_a_project_keeps_its_subnet_and_its_fixed_address(folders):
    service = f"{{{SERVER}, ports: ['8001:80'], networks: {{default: {{ipv4_address: 10.9.0.9}}}}}}"
    network = "{ipam: {config: [{subnet: 10.9.0.0/24, gateway: 10.9.0.254}]}}"
    h1 = folders[0]
    h1.write({"live.yaml": f"{{services: {{app: {service}}}, networks: {{default: {network}}}}}"})
    h1.compose("--file=live.yaml", "--project-name=live", "up", "-d")
    assert "add '--project-name live'" in h1.move("--file=live.yaml", code=1)
    for arguments, driver in (
        (("--file=live.yaml", "--project-name=live"), "plait"),
        (("--undo",), "bridge"),
    ):
        h1.move(*arguments)
        assert h1.drivers() == {driver}
        assert "10.9.0.9/24" in h1.engine.docker("exec", "live-app-1", "ip", "address")
        assert h1.run("curl", "-sSm10", "--noproxy", "*", "http://127.0.0.1:8001/") == "it works"


def test_the_guide_restores_a_dump_on_another_host_and_retires_the_shop(servers, folders, tmp_path):
    h1, h2 = folders
    dump, restore = blocks_below("../reference/service-data.md", "Restore from an SQL dump")
    restore = restore.replace("h4", "h2")
    (end,) = blocks_below("change-application.md", "Retire an application")
    psql = "exec", "-T", "db", "psql", "-U", "shop", "-c"
    for folder in folders:
        shutil.copytree(EXAMPLE, folder.path, dirs_exist_ok=True)
    h1.move("db")
    h1.compose("up", "--wait")
    h1.compose(*psql, "CREATE TABLE kept AS SELECT 'tea'")
    h1.run("sh", "-ec", dump, HOME=str(tmp_path))
    paste(h2, h1.move("--remove", "db"), code=1)
    print(h2.run("timeout", "600", "sh", "-ec", restore, HOME=str(tmp_path)))
    h2.compose("up", "--wait")
    assert "tea" in h2.compose(*psql, "TABLE kept")
    h1.run("sh", "-ec", end)
    assert (h1.running(), h2.running(), h1.placement()) == ({}, {}, {})
    wait_until(lambda: not (h1.drivers() or h2.drivers()), "the reservation of the subnets has gone, too")
    servers.wait_until_well()


def test_a_renamed_service_and_a_renamed_folder_keep_their_volume_by_the_printed_commands(servers, folders):
    h1, h2 = folders

    def name_it(name):
        services = f"app: {{{SERVER}}}, {name}: {{{SERVER}, volumes: ['rows:/data']}}"
        for folder in folders:
            folder.write({"compose.yaml": f"{{services: {{{services}}}, volumes: {{rows: }}}}"})

    name_it("old")
    h1.move("old")
    h2.move("app")
    h1.engine.docker("exec", "notes-old-1", "sh", "-c", "echo kept >/data/note")
    name_it("db")
    assert "has the volumes of old" in h2.compose("-f", "compose.yaml", "up", "-d", "db", code=1)
    assert "'old', which still runs on h1" in h2.move("--add", "db", code=1)
    paste(h1, paste(h1, h1.move(), code=1))
    assert (h1.placement(), h2.note()) == ({"app": ["h2"], "db": ["h1"]}, "kept")
    h2.move()
    h1.path = h1.path.rename(h1.path.with_name("books"))
    paste(h1, h1.move(code=1))
    h1.compose("up", "-d")
    assert (h1.engine.docker("ps", "--format={{.Names}}"), h2.note()) == ("notes-db-1", "kept")
    servers.wait_until_well()


def test_data_that_a_stop_writes_is_announced_and_a_profile_starts_anywhere(folders):
    h1, h2 = folders
    saver = ["sh", "-c", "trap 'echo saved >/data/dump; exit' TERM; sleep 999 & wait"]
    cache = f"cache: {{image: lab, command: {json.dumps(saver)}, volumes: ['dump:/data']}}"
    services = f"{cache}, web: {{{SERVER}, hostname: a$UNSET}}, debug: {{{SERVER}, profiles: [debug]}}"
    for folder in folders:
        folder.write({"compose.yaml": f"{{services: {{{services}}}, volumes: {{dump: }}}}"})
    h1.compose("up", "-d")
    printed = h1.move("web")
    assert printed.count('"UNSET" variable is not set') == 1
    assert "since its stop, the data of service 'cache'" in printed
    assert "here no files; on h1 6 bytes in 1 file" in paste(h2, printed, code=1)
    assert "  /data: here no files; on h1 6 bytes" in h2.move("cache", "--accept-data=cache:/data")
    h2.compose("up", "-d", "debug")
    assert set(h2.running()) == {"cache", "debug"}


def test_only_an_edit_of_a_network_is_a_problem_until_an_update_or_a_move(servers, folders):
    h1, update = folders[0], (plait_command(), "docker", "adopt", "--update", "notes_back", "notes_default")
    subnet = "networks: {{default: {{ipam: {{config: [{{subnet: 10.{}.0.0/24}}]}}}}}}\n".format
    back = "networks: {back: {internal: $CLOSED, labels: {a: $$b}}}"
    h1.write(
        {
            "compose.yaml": f"include: [db.yaml]\n{subnet(9)}services: {{app: {{{SERVER}, hostname: $TAG}}}}",
            "compose.override.yaml": subnet(8),
            "db.yaml": f"{back}\nservices: {{db: {{{SERVER}, networks: [back]}}}}",
            ".env": "TAG=a\nCLOSED=true",
        }
    )
    h1.compose("up", "-d")
    h1.run(plait_command(), "docker", "adopt", "--all")
    assert "change" not in h1.run(*update, "--dry-run")
    for closed, command in (("false", update), ("true", (plait_command(), "docker", "move"))):
        h1.write({".env": f"TAG={closed}\nCLOSED={closed}"})
        h1.compose("up", "-d")
        # The recreated container's port reaches the store a moment before its status does.
        wait_until(lambda: not h1.engine.host.ask("status")["unstored"], "the store has the new port")
        wait_until(lambda: "not reported it yet" not in str(servers.problems()), "it has its status")
        problem, *others = wait_until(servers.problems, "the edit is reported", timeout_s=60, every_s=1)
        assert ("an edit of the adopted network 'notes_back'" in problem, others) == (True, []), (
            problem,
            others,
        )
        assert ("which OPENS egress" in h1.run(*command)) == (closed == "false")
        assert h1.engine.docker("network", "inspect", "-f={{.Internal}}", "notes_back") == closed
        servers.wait_until_well()


def test_a_peered_network_keeps_its_egress_and_its_peer_over_down_and_up(servers, folders):
    h1 = folders[0]

    def up(settings="", code=0):
        network = f"{{driver: plait, ipam: {{driver: plait}}, driver_opts: {{plait.network: app{settings}}}}}"
        h1.write({"compose.yaml": f"{{services: {{app: {{{SERVER}}}}}, networks: {{default: {network}}}}}"})
        return h1.compose("up", "-d", code=code)

    h1.engine.docker("network", "create", "-d=plait", "--ipam-driver=plait", "--subnet=10.7.0.0/24", "vms")
    h1.engine.docker("run", "-d", "--network=vms", "--ip=10.7.0.9", "lab", "httpd", "-f")
    known = set(servers.plait("router", "list", "-q").split())
    up()
    (own,) = set(servers.plait("router", "list", "-q").split()) - known
    subnets = servers.lab.frontend.run(lambda intent: intent.subnets.list())
    (peer,) = (f"docker-{subnet.network}" for subnet in subnets if subnet.prefix == "10.7.0.0/24")
    for pair in ((own, peer), (peer, own)):
        servers.plait("router", "peer", "add", *pair)
    h1.compose("down")
    up(", plait.mtu: 1300")
    for address in ("10.7.0.9", FAR_V4):
        h1.engine.docker("exec", "notes-app-1", "ping", "-c1", "-w20", address)
    h1.compose("down")
    servers.plait(*re.search("run 'plait (.*)'", up(", plait.vni: 77", code=1))[1].split())
    up(", plait.vni: 77")


def test_a_project_moves_that_was_built_twice_before_an_agent_ran(servers, folders):
    h1 = folders[0]
    app = "app: {build: ., command: [httpd, -f], stop_signal: SIGKILL, labels: [traefik.enable=true]}"
    h1.write({"compose.yaml": f"services: {{{app}}}", "Dockerfile": "FROM lab\nLABEL build=1"})
    servers.lab.host("h1").kill_agent(SIGTERM)
    try:
        for _ in range(2):
            h1.compose("up", "-d", "--build")
    finally:
        servers.lab.start_agents(timeout_s=120, **AGENT_OPTIONS)
    before = h1.running()
    h1.move()
    assert (h1.drivers(), h1.running()) == ({"plait"}, before)
    servers.wait_until_well()
    assert "can't be read" not in servers.plait("status")


def test_a_label_of_both_the_image_and_the_file_moves_although_images_labels_are_refused(servers, folders):
    h1 = folders[0]
    app = "app: {build: ., command: [httpd, -f], stop_signal: SIGKILL, labels: {plait.service: 'front:80', "
    app += "plait.health: 'http:/?$$a'}}"
    image = "FROM lab\nLABEL plait.service=front:80 plait.health='http:/?$a' plait.no-data=/logs"
    h1.write({"compose.yaml": f"services: {{{app}}}", "Dockerfile": image})
    h1.compose("up", "-d", DOCKER_BUILDKIT="0")
    before = h1.running()
    assert "note the labels of project notes" in h1.move()
    assert (h1.drivers(), h1.running()) == ({"plait"}, before)
    assert "guard" not in h1.move()
    h1.compose("up", "-d", "--force-recreate")
    wait_until(lambda: "front" in servers.plait("service", "list"), "the label is in force")
    servers.wait_until_well()
