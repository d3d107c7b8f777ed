"""Docker shows no ports in an adopted network. A real Traefik is the judge of the routes that this ends."""

import json
from functools import partial

import pytest
from tests.lab.adoption.server import Server
from tests.lab.adoption.test_under_load import answers
from tests.lab.host_uplink.test_programs import PROGRAMS
from tests.lab.traefik.test_provider import PROXY
from tests.support.traefik import ALL_TRAEFIKS, TRAEFIK, needs_traefik

from plait.lab.waiting import wait_until

pytestmark = [pytest.mark.slow, needs_traefik]


def test_a_route_without_a_port_label_is_an_obstacle_until_traefik_follows_the_guide(h1: Server, h2: Server):
    is_routed = partial(answers, h1.lab.provider.far, h1.engine.host.address)
    enabled, port = (
        "--label=traefik.enable=true",
        "--label=traefik.http.services.blog.loadbalancer.server.port=80",
    )

    def start_traefik(flags, *options):
        mounts = f"--volume={TRAEFIK}:/traefik:ro", f"--volume={h1.engine.socket}:/var/run/docker.sock"
        command = "/traefik", "--global.checknewversion=false", *flags
        h1.run("traefik", "proxy", "-p80:80", *options, *mounts, *PROGRAMS, command=command)
        wait_until(partial(is_routed, "blog"), "Traefik has read the containers", timeout_s=60)

    h1.network("proxy")
    h1.run("blog", "proxy", enabled, port)
    h1.run("notes", "proxy", enabled)
    start_traefik(["--providers.docker.exposedbydefault=false"])
    assert is_routed("notes")
    refusal = h1.adopt("proxy", status=1)
    assert "would lose its routes to container 'notes'" in refusal
    assert "'blog'" not in refusal

    h1.docker("rm", "--force", "traefik")
    start_traefik(PROXY["traefik"]["command"], *(f"--label={label}" for label in PROXY["traefik"]["labels"]))
    assert "Traefik" not in h1.adopt("proxy")
    h2.adopt("proxy", "--from", "h1")
    h2.run("far", "proxy", enabled)
    wait_until(lambda: all(map(is_routed, ("far", "notes", "blog"))), "all have routes", timeout_s=90)

    h1.docker("rm", "--force", "traefik")
    start_traefik(["--providers.docker.exposedbydefault=false"])
    assert not is_routed("notes")
    h1.expect("Traefik has no route to container 'notes'")


@pytest.mark.parametrize("program", ALL_TRAEFIKS)
def test_constraints_in_traefiks_file_hold_for_all_hosts_and_an_undo_ends_the_routes(
    h1: Server, h2: Server, program
):
    is_routed, enabled = (
        partial(answers, h1.lab.provider.far, h1.engine.host.address),
        "--label=traefik.enable=true",
    )
    providers = {
        "docker": {"exposedByDefault": False, "constraints": "!Label(`zone`,`private`)"},
        "http": {"endpoint": "http://127.0.0.1:8099", "pollInterval": "1s"},
    }
    file = json.dumps({"global": {"checkNewVersion": False}, "providers": providers})
    h1.network("proxy")
    h1.adopt("proxy")
    h2.adopt("proxy", "--from", "h1")
    h1.run("shop", "proxy", enabled)
    h1.run("admin", "proxy", enabled, "--label=zone=private")
    h2.run("hidden", "proxy", enabled, "--label=zone=private")
    h2.run("newer", "proxy", enabled, "--label=traefik.http.middlewares.d.forwardauth.authSigninURL=a")
    h2.run("far", "proxy", enabled)
    command = "sh", "-c", f"echo '{file}' >/traefik.yml; /traefik; true"
    h1.run(
        "traefik",
        "proxy",
        "-p80:80",
        "--label=plait.traefik=8099",
        f"--volume={program}:/traefik:ro",
        *PROGRAMS,
        command=command,
    )
    wait_until(lambda: is_routed("shop") and is_routed("far"), "the public ones have routes", timeout_s=90)
    assert not any(map(is_routed, ("admin", "hidden", "newer")))
    h1.expect("authSigninURL needs Traefik 3.7.0")

    h1.adopt("--undo", "proxy")
    assert h1.reaches("traefik", h1.address("shop", "proxy"))
    request = "curl", "-s", "--noproxy", "*", "-H", "Host: shop", h1.address("traefik", "proxy")
    wait_until(lambda: "404 page" in h1.engine.host.run(*request), "Traefik has no routes", timeout_s=30)
