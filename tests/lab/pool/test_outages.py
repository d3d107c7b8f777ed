"""The containers of a host without an agent, through the failures of `docs/reference/failures.md`."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import SERVE, page, says, start
from tests.support import power

from plait.diagnose.status import overview
from plait.lab import netns
from plait.lab.engine import Engine, start_engines
from plait.lab.errors import CommandError
from plait.lab.lab import Lab
from plait.lab.storage import wait_served
from plait.lab.waiting import WaitedInVain, wait_until

pytestmark = pytest.mark.slow

RESTART = "--restart=unless-stopped"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=1, store="etcd") as lab:
        lab.enable_host_uplink()
        lab.pool.start(docker=True)
        yield lab
        assert "Traceback" not in lab.pool.log("c1").read_text()


@pytest.fixture(scope="module")
def engine(lab: Lab) -> Engine:
    engine = start_engines(lab.hosts.values())["h1"]
    create_network("web", "--subnet=10.7.0.0/24", engine)
    start(engine, "web", "server", RESTART, "--ip=10.7.0.200", "-p8080:80", command=(*SERVE, "80"))
    for name in ("client", "stopped"):
        start(engine, "web", name, RESTART)
    engine.docker("stop", "stopped")
    return engine


def problems(lab: Lab) -> str:
    return "; ".join(problem.text for problem in lab.frontend.run(lambda to: overview(to.store)).verdict)


def await_(lab: Lab, condition, what: str) -> None:
    try:
        wait_until(condition, what, timeout_s=120, every_s=0.5)
    except WaitedInVain:
        pytest.fail(f"not in time: {what}\n{lab.pool.log('c1').read_text()[-4000:]}\n{problems(lab)}")


def await_problem(lab: Lab, text: str) -> None:
    await_(lab, lambda: text in problems(lab), f"the status has {text!r}")


def state(engine: Engine, name: str) -> dict:
    return engine.ask("GET", f"/containers/{name}/json")["State"]


def crash(engine: Engine, name: str) -> None:
    pid = state(engine, name)["Pid"]
    assert pid
    engine.inside("kill", "-KILL", str(pid))
    wait_until(lambda: state(engine, name)["Pid"] != pid, f"{name} has ended", timeout_s=120)


def await_served(lab: Lab, engine: Engine) -> None:
    await_(lab, lambda: says(engine, "exec", "client", "ping", "-c1", "-W1", "server"), "they meet")
    await_(lab, lambda: page(lab.settings.fabric, f"{engine.host.address}:8080"), "the port is published")


def check_is_whole(lab: Lab, engine: Engine) -> None:
    def ports() -> list[str]:
        return sorted(port.name for port in lab.frontend.run(lambda intent: intent.ports.list()))

    await_served(lab, engine)
    await_(lab, lambda: not problems(lab) and ports() == ["client", "server"], "all is well")
    assert not state(engine, "stopped")["Running"]


def await_refusal(lab: Lab, engine: Engine) -> None:
    await_(lab, lambda: "no controller" in state(engine, "server")["Error"], "Docker gives up")
    await_problem(lab, "controller")


def test_a_container_that_crashes_without_a_controller_returns_with_it(lab: Lab, engine: Engine) -> None:
    lab.pool.kill("c1")
    crash(engine, "server")
    await_refusal(lab, engine)
    lab.pool.start_controller("c1")
    check_is_whole(lab, engine)


def test_a_container_that_crashes_in_a_partition_returns_after_it(lab: Lab, engine: Engine) -> None:
    netns.ip_batch(["link set h1 down"], namespace=lab.settings.fabric)
    crash(engine, "server")
    await_refusal(lab, engine)
    netns.ip_batch(["link set h1 up"], namespace=lab.settings.fabric)
    check_is_whole(lab, engine)


def test_containers_return_after_a_boot_without_a_controller(lab: Lab, engine: Engine) -> None:
    lab.pool.kill("c1")
    power.cut(lab, "h1")
    power.restore(lab, "h1")
    lab.pool.start_relay(engine.host)
    engine.start()
    await_refusal(lab, engine)
    lab.pool.start_controller("c1")
    check_is_whole(lab, engine)


def test_containers_return_after_a_boot_with_a_new_controller(lab: Lab, engine: Engine) -> None:
    lab.pool.kill("c1")
    power.cut(lab, "h1")
    power.restore(lab, "h1")
    lab.pool.start_relay(engine.host)
    lab.pool.start_controller("c1")
    engine.start()
    check_is_whole(lab, engine)


def test_a_crash_of_dockerd_is_reported_and_leaves_no_port(lab: Lab, engine: Engine) -> None:
    start(engine, "web", "once")
    # Docker 20.10 ends the containers of a crashed dockerd, and then starts none with unless-stopped.
    engine.docker("update", "--restart=always", "server", "client")
    engine.kill_dockerd()
    await_problem(lab, "Docker does not answer")
    engine.start_dockerd(timeout_s=120)
    check_is_whole(lab, engine)


def test_a_lasting_refusal_is_a_problem_also_for_the_next_controller(lab: Lab, engine: Engine) -> None:
    with pytest.raises(CommandError, match=r"\[plait\] "):
        start(engine, "web", "twin", RESTART, "--ip=10.7.0.200")
    await_problem(lab, "'twin' could not start")
    lab.pool.kill("c1", signal.SIGTERM)
    await_(lab, lambda: "twin" not in problems(lab), "the controller's reports have ended")
    lab.pool.start_controller("c1")
    await_problem(lab, "'twin' could not start")
    engine.docker("rm", "twin")
    check_is_whole(lab, engine)


def test_the_guides_project_runs_and_its_failure_is_a_problem(lab: Lab, engine: Engine, tmp_path) -> None:
    guide = (Path(__file__).parents[3] / "docs/how-to/controllers.md").read_text()
    (file := tmp_path / "compose.yaml").write_text(
        guide.partition("compose.yaml <<'END'")[2].partition("END")[0]
    )
    image = (
        '--change=CMD ["httpd", "-f"]',
        str(engine.host.directory / "image.tar"),
    )
    engine.docker("import", *image, "nginx")
    compose = f"--file={file}", "--project-name=shop"
    engine.compose(*compose, "up", "-d")
    await_(lab, lambda: page(lab.settings.fabric, f"{engine.host.address}:8090"), "web is published")
    await_(lab, lambda: says(engine, "exec", "shop-web-1", "ping", "-c1", "api"), "web reaches api")
    engine.docker("update", "--restart=no", "shop-api-1")
    crash(engine, "shop-api-1")
    await_problem(lab, "exit code 137")
    engine.compose(*compose, "down", "--timeout=0")
    check_is_whole(lab, engine)


def test_flows_return_after_a_change_by_hand(lab: Lab, engine: Engine) -> None:
    engine.host.switch.ofctl("del-flows", "br-int")
    check_is_whole(lab, engine)


def test_a_controller_starts_containers_without_the_store(lab: Lab, engine: Engine) -> None:
    lab.storage.stop()
    try:
        for name in ("server", "client"):
            crash(engine, name)
        await_served(lab, engine)
    finally:
        lab.storage.start()
        wait_served(lab.settings.store_url)
    check_is_whole(lab, engine)
