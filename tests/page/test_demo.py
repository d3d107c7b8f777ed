"""`make demo DEMO=compose` works to its end, and its own web UI shows why real containers fail."""

import re
import signal
import subprocess
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect
from tests.lab.conftest import lab_name

from plait.lab import directory
from plait.lab.engine import require_docker
from plait.lab.errors import LabError, require
from plait.lab.host import plait_command

pytestmark = [pytest.mark.lab, pytest.mark.slow]


@pytest.fixture
def demo():
    try:
        require()
        require_docker()
    except LabError as error:
        pytest.skip(str(error))
    name, printed = lab_name(), ""
    command = "env", "--default-signal", plait_command(), "lab", "demo", "compose", "--stay", "--name", name
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            while "Ctrl-C" not in printed and (line := process.stdout.readline()):
                printed += line
            print(printed)
            ((url, token),) = re.findall(r"Open (\S+)/ and paste the token (\S+)", printed)
            yield SimpleNamespace(url=url, token=token, name=name)
        finally:
            process.send_signal(signal.SIGINT)
        assert "All of it held" in process.stdout.read()
    assert (process.returncode, name in directory.labs()) == (0, False)


def test_the_demo_s_web_ui_shows_logs_and_failures_without_any_set_up(demo, visit):
    def docker(host, *words):
        socket = directory.root() / demo.name / host / "docker.sock"
        subprocess.run(["docker", f"--host=unix://{socket}", *words], check=True)

    page = visit(demo, token=demo.token)
    page.get_by_role("link", name="api", exact=True).click()
    expect(page.locator(".log li").last).to_contain_text("shop-api-1@h2it works")

    crash = "sh", "-c", "echo starting; sleep 3; exit 9"
    docker("h2", "run", "-d", "--name=loop", "--network=shop_default", "--restart=always", "lab", *crash)
    page.get_by_role("link", name="Containers").click()
    expect(page.locator("tbody tr").first).to_contain_text(re.compile("loop.*failing.*exit code 9"))
    page.locator("aside").get_by_role("link", name="plait logs loop@h2").click()
    expect(lines := page.get_by_text("starting")).not_to_have_count(0)
    expect(lines.nth(lines.count() + 1)).to_be_visible()

    docker("h1", "kill", "shop-db-1")
    page = visit(demo, view="why", to="db", port=5432, **{"from": "api"})
    expect(page.locator(".answer h2")).to_have_text("Would pass, but shop/db does not run")
