"""The command `plait-kubernetes`, and the plugin for subports, with bad input."""

import json
import random
import subprocess
import sys
from pathlib import Path

import pytest

from plait_kubernetes import plugin

ADD = {"CNI_COMMAND": "ADD", "CNI_NETNS": "/run/netns/none", "CNI_IFNAME": "eth0"}
POD = {"CNI_ARGS": "IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web;K8S_POD_UID=1"}


@pytest.mark.parametrize(
    ("arguments", "line"),
    [
        (["manifests", "--kubeconfig", "{folder}/empty"], "name a valid one with --kubeconfig"),
        (["controller", "--kubeconfig", "{folder}/absent"], "absent"),
        (["node", "--subports", "nic9"], "there is no interface 'nic9'"),
        (["node", "--subports", "lo", "--pods", "10.0.0.0/8"], "--pods and --subports exclude each other"),
        (["node"], "inside a virtual machine on Plait, use --subports"),
    ],
)
@pytest.mark.ci
def test_a_mistake_is_one_line(tmp_path, arguments, line):
    (tmp_path / "empty").touch()
    settings = {"PLAIT_STORE": f"sqlite://{tmp_path}/store", "PLAIT_SOCKET": f"{tmp_path}/none"}
    command = [
        Path(sys.executable).with_name("plait-kubernetes"),
        *(each.format(folder=tmp_path) for each in arguments),
    ]
    done = subprocess.run(command, env=settings, capture_output=True, text=True, check=False)
    assert done.returncode in (1, 2)
    assert (line in done.stderr, done.stderr.count("\n")) == (True, 1), done.stderr


def test_the_plugin_answers_every_damaged_call_with_an_error_of_cni(tmp_path):
    config = json.dumps({"interface": "eth0", "kubeconfig": str(tmp_path / "absent"), "node": "vm1"}).encode()
    dice = random.Random(1)
    for _ in range(200):
        text = bytearray(config)
        text[dice.randrange(len(text))] = dice.randrange(256)
        environment = {name: value for name, value in (ADD | POD).items() if dice.random() < 0.9}
        code, output = plugin.answer(environment, bytes(text))
        assert (code, output.keys()) == (1, {"cniVersion", "code", "msg"})


def test_deleting_a_pod_without_a_namespace_succeeds():
    assert plugin.answer(ADD | {"CNI_COMMAND": "DEL"}, b"{") == (0, None)
