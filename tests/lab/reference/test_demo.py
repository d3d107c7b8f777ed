"""`make demo DEMO=compose` works to its end."""

import re
import signal
import subprocess
from http.client import HTTPConnection

import pytest
from tests.lab.conftest import lab_name

from plait.lab import directory
from plait.lab.host import plait_command


@pytest.mark.slow
def test_the_demo_stays_up_with_its_web_ui_until_it_is_interrupted():
    name, printed = lab_name(), ""
    command = "env", "--default-signal", plait_command(), "lab", "demo", "compose", "--stay", "--name", name
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as demo:
        try:
            while "Ctrl-C" not in printed and (line := demo.stdout.readline()):
                printed += line
            print(printed)
            ((address, token),) = re.findall(r"Open http://(\S+)/ and paste the token (\S+)", printed)
            api = HTTPConnection(address)
            api.request("GET", "/api/v1/projects/default/ports", headers={"Authorization": f"Bearer {token}"})
            assert b"shop-api-1" in api.getresponse().read()
            api.close()
        finally:
            demo.send_signal(signal.SIGINT)
        assert "All of it held" in demo.stdout.read()
    assert (demo.returncode, name in directory.labs()) == (0, False)
