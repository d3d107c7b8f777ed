"""nginx keeps the address of a replaced application, and answers 502. It takes the real waiting times."""

import json
import signal
import time
from pathlib import Path

import pytest
from tests.lab.docker.containers import start
from tests.lab.host_uplink.conftest import plait
from tests.lab.https.stage import Stage
from tests.support.receiver import Receiver, news

from plait.lab import netns
from plait.lab.errors import require
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

NGINX = """daemon off; master_process off; pid /nginx.pid; user root; events {}
http { access_log off; server { listen 80; location / { proxy_pass http://app; } } }"""


def restart_agent(lab: Lab, host: str, **options: object) -> None:
    lab.host(host).kill_agent(signal.SIGTERM)
    lab.host(host).start_agent(docker=True, dns_upstreams=FAR_V4, **options)
    lab.wait_ready(host)


def test_a_dead_backend_behind_nginx_is_one_problem_and_one_alert(lab, stage: Stage, tmp_path: Path) -> None:
    require("nginx")
    name, network, h1, engine = stage.name(), stage.network(), lab.host("h1"), stage.engines["h2"]
    (tmp_path / "nginx.conf").write_text(NGINX)
    stage.run(network, "app")
    start(
        engine,
        network,
        "nginx",
        *(f"--volume={path}:{path}:ro" for path in ("/usr", "/lib", "/lib64", "/etc/passwd", "/etc/group")),
        *("--tmpfs=/var/lib/nginx", f"--volume={tmp_path}:/conf:ro", f"--label=plait.http={name}:80"),
        *("--label=com.docker.compose.project=shop", "--label=com.docker.compose.service=nginx"),
        command=("/usr/sbin/nginx", "-e", "stderr", "-c", "/conf/nginx.conf"),
    )
    for proxy in (stage.h1, stage.h2):
        stage.browser.soon(name, proxy)
    stage.wait_until_well()
    reloads = [proxy.reloads() for proxy in stage.proxies.values()]

    def row() -> dict:
        return json.loads(plait(h1, "http", "show", name, "-o", "json"))

    def fails_at_both_proxies() -> bool:
        assert {stage.browser.request(name, proxy).status for proxy in (stage.h1, stage.h2)} <= {0, 502, 504}
        return bool(stage.verdict())

    assert (row()["state"], row()["error_percent"]) == ("ok", 0)
    with netns.inside(
        lab.settings.fabric, lambda: Receiver(lab.settings.underlay_address(0))
    ).serving() as receiver:

        def messages() -> list[set[str]]:
            return [events for request in receiver.requests if (events := news(request.body))]

        plait(h1, "notify", "set", receiver.url)
        stage.run(network, "next")
        engine.docker("rm", "--force", "app")
        engine.docker("rename", "next", "app")
        began = time.monotonic()
        wait_until(fails_at_both_proxies, "the site is a problem", timeout_s=200, every_s=2)
        print(f"a problem after {time.monotonic() - began:.0f} s")
        print(plait(h1, "status", status=3), plait(h1, "http", "list"))
        (problem,) = stage.verdict()
        assert (problem.code, problem.name, row()["state"]) == ("site-failing", name, "site-failing")
        assert row()["error_percent"] > 50
        assert "remote_logs" in problem.remedy
        assert [proxy.reloads() for proxy in stage.proxies.values()] == reloads

        for host in lab.hosts:
            restart_agent(lab, host, remote_logs=True)
        wait_until(lambda: [each.code for each in stage.verdict()] == ["site-failing"], "the problem stays")
        print(log := plait(h1, *problem.remedy.split("'")[1].split()[1:]))
        assert "while connecting to upstream" in log
        wait_until(messages, "the alert arrives without further visitors", timeout_s=150)
        print(receiver.requests[-1].body)

        engine.docker("restart", "nginx")
        stage.wait_until_well()
        assert stage.browser.request(name, stage.h1).status == 200
        assert messages() == [{f"+site-failing {name}"}]
        plait(h1, "notify", "unset")
    for host in lab.hosts:
        restart_agent(lab, host)
