"""Rules that are suggested from the traffic of a Compose project pass that traffic, and nothing else."""

import subprocess
from contextlib import ExitStack
from itertools import permutations
from pathlib import Path

import pytest
from tests.lab.docker.containers import address
from tests.lab.host_uplink.conftest import plait, soon
from tests.lab.host_uplink.servers import is_silent, serving
from tests.lab.host_uplink.test_compose import all_engines, engines  # noqa: F401

from plait.lab.host import plait_command
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

NAMES = ("proxy", "web", "db", "cache", "visitor")
USED = {("proxy", "web"), ("web", "db"), ("web", "cache")}
SERVICE = "{image: lab, pull_policy: never, stop_signal: SIGKILL, command: [sleep, '600'], ports: [%s]}"


def test_suggested_rules_pass_recorded_traffic_and_close_all_else(lab, engines, tmp_path: Path) -> None:  # noqa: F811
    engine, h1, far = engines["h1"], lab.host("h1"), lab.provider.far
    file, traffic, rules = (tmp_path / each for each in ("compose.yaml", "shop.traffic", "rules.yaml"))
    services = (f"  {each}: {SERVICE % ('8080:80' if each == 'proxy' else '')}\n" for each in NAMES)
    file.write_text(
        f"services:\n{''.join(services)}networks:\n  default: {{driver: plait, ipam: {{driver: plait}}}}"
    )

    def run(stack: ExitStack, *options: str) -> tuple[dict, dict]:
        engine.compose("-p", "shop", "-f", str(file), "up", "--detach", *options)
        inside = {each: engine.namespaces()[f"shop-{each}-1"] for each in NAMES}
        for name, namespace in inside.items():
            stack.enter_context(serving(namespace, name, 80, 81))
        return inside, {each: address(engine, f"shop-{each}-1", "shop_default") for each in NAMES}

    def use() -> None:
        assert all(soon(inside[one], at[other], 80).server == other for one, other in USED)
        assert soon(far, h1.address, 8080).server == "proxy"
        assert soon(inside["web"], FAR_V4, 7000).server == "far"

    with ExitStack() as stack, serving(far, "far", 7000), rules.open("w") as output:
        inside, at = run(stack)
        command = ["env", *(f"{key}={each}" for key, each in h1.env.items()), plait_command(), "suggest"]
        recorder = subprocess.Popen(
            ["ip", "netns", "exec", h1.namespace, *command, "--record", traffic], stdout=output
        )
        try:
            wait_until(traffic.exists, "the recording has begun", timeout_s=60)
            use()
        finally:
            recorder.terminate()
        assert recorder.wait(60) == 0
        assert "0 of 5 kinds" in plait(h1, "diff", "-f", str(rules), "--traffic", str(traffic), status=3)
        plait(h1, "apply", "-f", str(rules))
        use()
        assert is_silent(inside["visitor"], at["db"], 80)
    with ExitStack() as stack, serving(far, "far", 7000):
        inside, at = run(stack, "--force-recreate")
        use()
        assert all(
            is_silent(inside[a], at[b], 81 if (a, b) in USED else 80) for a, b in permutations(NAMES, 2)
        )
        assert is_silent(inside["db"], FAR_V4, 7000)
    engine.compose("-p", "shop", "-f", str(file), "down")
    rules.write_text("{}")
    plait(h1, "apply", "-f", str(rules), "--prune")
