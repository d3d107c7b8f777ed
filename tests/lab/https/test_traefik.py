"""The page on Traefik, with a real Traefik in the lab's image, and Pebble as its CA."""

import json
import re
import shlex
from pathlib import Path

import pytest
from tests.lab.host_uplink.conftest import plait
from tests.lab.host_uplink.servers import is_free
from tests.lab.https.stage import Stage
from tests.support.traefik import TRAEFIK, needs_traefik

from plait.lab.image import IMAGE
from plait.lab.internet.ca import DIRECTORY
from plait.lab.waiting import wait_until

PAGE = Path(__file__).parents[3] / "docs/how-to/traefik.md"

pytestmark = [pytest.mark.slow, needs_traefik]


def command_of_the_page(stage: Stage, network: str) -> list[str]:
    """Write the page's file; return the arguments of its `docker`, for the lab's image and CA."""
    *_, configuration, command = re.findall(r"```\w*\n(.*?)```", PAGE.read_text(), re.DOTALL)
    folder = stage.lab.host("h2").directory
    (folder / "shop.yaml").write_text(configuration)
    command = command.replace("\\\n", "").replace("--network web", f"--network {network}")
    words = shlex.split(command.replace("$PWD", str(folder)))
    mounts = {TRAEFIK: "/traefik", stage.ca.certificate: "/ca.pem"}
    mounts |= {each: each for each in ("/lib", "/lib64") if Path(each).exists()}
    at = words.index("traefik")
    return [
        *words[1:at],
        *(f"--volume={source}:{target}:ro" for source, target in mounts.items()),
        *("--name=traefik", "--env=LEGO_CA_CERTIFICATES=/ca.pem", IMAGE, "/traefik"),
        *words[at + 1 :],
        f"--certificatesresolvers.acme.acme.caserver={DIRECTORY}",
        "--global.checknewversion=false",
    ]


def test_traefik_obtains_a_certificate_and_follows_a_drain(lab, stage: Stage) -> None:
    name, web, h2 = "shop.example.com", stage.network(), lab.host("h2")
    stage.ca.records[name] = stage.h2

    def server() -> str:
        return str(json.loads(stage.browser.soon(name, stage.h2))["server"])

    stage.run(web, "old", "plait.service=shop:80", port=None)
    stage.proxies["h2"].remove()
    try:
        wait_until(lambda: is_free(h2.namespace, 443), "the port is free")
        stage.engines["h2"].docker(*command_of_the_page(stage, web))
        with stage.application("old"):
            assert server() == "old"
            stage.run(web, "new", "plait.service=shop:80", port=None)
            with stage.application("new"):
                plait(h2, "backend", "drain", "shop", "old")
                wait_until(lambda: {server() for _ in range(20)} == {"new"}, "only the new one gets requests")
    finally:
        stage.clear("h2")
        wait_until(lambda: is_free(h2.namespace, 443), "the port is free again")
        stage.proxies["h2"].set_up()
