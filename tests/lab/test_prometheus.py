"""A real Prometheus scrapes a lab: alerts are silent while all is well, and fire for faults."""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
import yaml
from tests.lab.conftest import lab_name

from plait.intent.ports.port_spec import PortSpec
from plait.lab.errors import CommandError
from plait.lab.lab import Lab
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("prometheus"), reason="needs Prometheus: make test-all"),
]

MONITORING = Path(__file__).parents[2] / "packaging" / "monitoring"
TOKEN = "0123456789abcdef"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Three hosts that gossip. Prometheus runs on h1; its rules wait for nothing, and for ports 3 s."""
    with Lab.up(lab_name(), hosts=3) as lab:
        lab.start_agents(metrics_listen=":9794", metrics_token=TOKEN, reach="watch,gossip")
        rules, config = lab.directory / "alerts.yml", lab.directory / "prometheus.yml"
        rules.write_text(
            re.sub(r" +for: .*\n", "", (MONITORING / "alerts.yml").read_text()).replace("> 120", "> 3")
        )
        targets = [f"{host.address}:9794" for host in lab.hosts.values()]
        jobs = [("plait", "/metrics", targets), ("plait-cluster", "/metrics/cluster", targets[:1])]
        settings = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
            "rule_files": [str(rules)],
            "scrape_configs": [
                {
                    "job_name": name,
                    "metrics_path": path,
                    # The verdict waits 3 s for a port that is not up.
                    **({} if name == "plait" else {"scrape_interval": "6s", "scrape_timeout": "6s"}),
                    "authorization": {"credentials": TOKEN},
                    "static_configs": [{"targets": at}],
                }
                for name, path, at in jobs
            ],
        }
        config.write_text(yaml.safe_dump(settings))
        files = (f"--config.file={config}", f"--storage.tsdb.path={lab.directory / 'samples'}")
        spawn(
            ["prometheus", *files, "--web.listen-address=127.0.0.1:9090"],
            name="prometheus",
            journal=lab.journal.path,
            log=lab.directory / "prometheus.log",
            namespace=lab.host("h1").namespace,
        )
        wait_until(lambda: len(query(lab, "up == 1")) == 4, "all targets are scraped", timeout_s=90)
        yield lab


def query(lab: Lab, expression: str) -> list[dict[str, Any]]:
    url = f"http://127.0.0.1:9090/api/v1/query?{urlencode({'query': expression})}"
    try:
        return list(
            json.loads(lab.host("h1").run("busybox", "wget", "-Y", "off", "-qO-", url))["data"]["result"]
        )
    except CommandError:
        return []


def firing(lab: Lab) -> set[str]:
    return {each["metric"]["alertname"] for each in query(lab, 'ALERTS{alertstate="firing"}')}


def test_promtool_accepts_the_rules_and_the_metrics(lab: Lab) -> None:
    subprocess.run(["promtool", "check", "rules", MONITORING / "alerts.yml"], check=True)
    subprocess.run(
        ["promtool", "check", "metrics"], input=lab.host("h1").ask("metrics"), text=True, check=True
    )


def test_every_panel_has_data_and_no_alert_fires(lab: Lab) -> None:
    for panel in json.loads((MONITORING / "dashboard.json").read_text())["panels"]:
        for target in panel["targets"]:
            whole = target["expr"].replace("$instance", ".*").replace("$__rate_interval", "1m")
            assert query(lab, f"{whole} or vector(0)"), f"Prometheus refuses {whole}"
            # Without the filters for trouble, and without the stand-in for missing series.
            series = re.sub(r" (> 0|== 0|or vector\(NaN\))", "", whole)
            wait_until(partial(query, lab, series), f"{series} has data", timeout_s=30)
    wait_until(lambda: not firing(lab), "no alert fires", timeout_s=30)


def test_faults_fire_their_alerts(lab: Lab) -> None:
    h1, h2, h3 = lab.hosts.values()
    lab.network("narrow", "10.0.0.0/30")
    lost = PortSpec(name="lost", network="narrow", host="h1", device="missing0")
    lab.frontend.run(lambda intent: intent.ports.create(lost))
    expected = {"PlaitNotWell", "PlaitPortNotUp", "PlaitSubnetNearlyFull"}
    wait_until(lambda: firing(lab) == expected, f"{expected} fire", timeout_s=60)

    for protocol in ("udp", "tcp"):
        for end in ("--dport", "--sport"):
            h2.run("iptables", "-A", "INPUT", "-p", protocol, end, "7947", "-j", "DROP")
    unheard = f'plait_hosts_unheard{{by="gossip",instance="{h1.address}:9794"}} == 1'
    wait_until(lambda: query(lab, unheard), "h1 misses h2", timeout_s=60)
    h3.kill_agent()
    expected |= {"PlaitHostsUnheard", "PlaitAgentDown", "PlaitHostDead"}
    wait_until(lambda: firing(lab) >= expected, f"{expected} fire", timeout_s=90)
