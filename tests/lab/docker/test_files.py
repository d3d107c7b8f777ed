"""examples/compose: a file describes the network, and Compose runs containers in it."""

from pathlib import Path

import pytest
from tests.lab.docker.conftest import Engines, MakeNetwork
from tests.lab.docker.containers import SERVE, address, says, start
from tests.unit.manifest.stores import apply, export

from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Network

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).parents[3] / "examples" / "compose"


def test_compose_runs_in_the_network_of_a_file_and_pruning_leaves_containers_alone(
    lab: Lab, engines: Engines, network: MakeNetwork, internet: Network
) -> None:
    h1, file = engines["h1"], (EXAMPLE / "net.yaml").read_text()
    at_first = lab.frontend.run(export)

    def compose(*words: str) -> None:
        h1.compose("-p", "it", "-f", str(EXAMPLE / "compose.yaml"), *words, env={"IMAGE": IMAGE})

    def changes(text: str, *, prune: bool = False) -> list[str]:
        report = lab.frontend.run(lambda intent: apply(intent, text, prune=prune))
        return [f"{each['action']} {each['name']}" for each in report["changes"]]

    def fetches(container: str, at: str) -> str:
        return says(
            h1, "exec", f"it-{container}-1", "busybox", "timeout", "1", "wget", "-qO-", f"http://{at}/"
        ).strip()

    changes(file)
    try:
        compose("up", "--detach")
        data = f"{address(h1, 'it-data-1', 'it_back')}:9000"
        wait_until(lambda: fetches("visitor", "shop") == "web", "the file's service leads to the container")
        wait_until(lambda: fetches("web", data) == "data", "the file's router and rule let web in")
        assert fetches("visitor", data) == ""

        other = network("--opt", f"plait.external={internet.name}", hosts=("h1",))
        asked = ("--label=plait.service=blog:80", "--label=plait.publish=8081:80", "--publish=8082:80")
        start(h1, other, "writer", *asked, command=(*SERVE, "80"))
        wait_until(
            lambda: len(lab.frontend.run(lambda intent: intent.published.list())) == 2, "both are published"
        )
        assert changes(file, prune=True) == []

        assert changes(file.replace(", group: shop-web", "")) == ["update from-web"]
        wait_until(lambda: fetches("visitor", data) == "data", "the changed rule lets the visitor in")
    finally:
        compose("down", "--timeout", "0")
        wait_until(
            lambda: not lab.frontend.run(lambda intent: intent.ports.list(network="shop-front")),
            "the ports are gone",
        )
        lab.frontend.run(lambda intent: apply(intent, at_first, prune=True))
