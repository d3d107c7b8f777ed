"""The site of a service with data, when one of its copies is superseded."""

from collections.abc import Callable, Iterator

import pytest
from tests.histories.servers import LABELS, NAME
from tests.lab.docker.containers import start
from tests.lab.https.stage import Stage
from tests.support.daemons.caddy import Answer

from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def place(stage: Stage) -> Iterator[Callable[..., object]]:
    yield lambda *hosts: stage.lab.frontend.run(lambda to: to.applications.place("shop", "db", hosts))
    stage.lab.frontend.run(lambda to: to.applications.delete("shop"))


def test_no_proxy_serves_a_superseded_copy(stage: Stage, place: Callable[..., object]) -> None:
    name, web = stage.name(), stage.network(hosts=("h1", "h2"))
    labels = [f"--label={key}={value}" for key, value in (LABELS | {"plait.http": name}).items()]

    def answers() -> set[Answer]:
        return {stage.browser.request(name, proxy) for proxy in (stage.h1, stage.h2) for _ in range(10)}

    place("h1", "h2")
    for host, engine in stage.engines.items():
        server = f"printf {host} >/data/index.html; exec httpd -f -h /data"
        start(engine, web, NAME, "--volume=/data", *labels, command=("sh", "-c", server))
    for proxy in (stage.h1, stage.h2):
        stage.browser.soon(name, proxy)
    wait_until(lambda: answers() == {Answer(200, "h1"), Answer(200, "h2")}, "both copies answer")
    place("h2")
    stage.wait_for_problem(f"{NAME!r} is cut off")
    wait_until(lambda: answers() == {Answer(200, "h2")}, "only the placed copy answers")
    stage.engines["h2"].docker("stop", NAME)
    assert stage.engines["h1"].docker("exec", NAME, "wget", "-qO-", "http://127.0.0.1/") == "h1"
    assert Answer(200, "h1") not in answers()
