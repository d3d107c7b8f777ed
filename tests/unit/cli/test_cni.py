"""`plait cni`: the plugin put where runtimes look, and configurations that the plugin itself understands."""

import json
import os
import socket
import subprocess
from pathlib import Path

import pytest

from plait.cli.engines import cni
from plait.frontends.cni.request import read, spec_of

from .conftest import Cli


def test_a_configuration_says_all_that_the_plugin_needs(plait: Cli) -> None:
    options = ("--group", "shops", "--external", "out", "--project", "trade")
    printed = plait.ok("cni", "config", "web", *options).json
    (plugin,) = printed["plugins"]
    # As libcni hands a configuration of a list to its plugins.
    given = {"cniVersion": printed["cniVersion"], "name": printed["name"], **plugin}
    given["runtimeConfig"] = {"portMappings": [{"hostPort": 8080, "containerPort": 80}]}
    called = {"CNI_COMMAND": "ADD", "CNI_CONTAINERID": "c", "CNI_IFNAME": "eth0", "CNI_NETNS": "/run/netns/c"}
    spec = spec_of(read(called, json.dumps(given)))
    assert (spec.project, spec.port.network, spec.port.groups) == ("trade", "web", ("shops",))
    assert (spec.external, [each.number for each in spec.published]) == ("out", [8080])


def test_ports_reach_the_plugin_to_be_refused_unless_another_network_publishes_them(plait: Cli) -> None:
    for option, is_asked in ((), True), (("--no-publish",), False):
        (plugin,) = plait.ok("cni", "config", "web", *option).json["plugins"]
        assert ("portMappings" in plugin["capabilities"]) == is_asked
    assert "leave out --external or" in plait("cni", "config", "web", "--no-publish", "--external", "out").err


def test_the_plugin_is_installed_to_be_run_and_says_when_there_is_no_agent(
    plait: Cli, tmp_path: Path
) -> None:
    plugin = Path(plait.ok("cni", "install", str(tmp_path / "bin")).out.strip())
    environment = {"CNI_COMMAND": "STATUS", "PLAIT_SOCKET": str(tmp_path / "nobody")}
    done = subprocess.run(
        [plugin], env=os.environ | environment, input=b"{}", capture_output=True, check=False
    )
    assert (done.returncode, json.loads(done.stdout)["code"]) == (1, 11)

    plugin = Path(plait.ok("podman", "install", str(tmp_path / "netavark")).out.strip())
    plugin.write_text(plugin.read_text().replace("TIMEOUT_S = 60", "TIMEOUT_S = 0"))
    environment = {"PLAIT_SOCKET": str(tmp_path / "nobody")}
    done = subprocess.run(
        [plugin, "setup", "/run/netns/c"],
        env=os.environ | environment,
        input=b"{}",
        capture_output=True,
        check=False,
    )
    assert (plugin.name, done.returncode) == ("plait", 1)
    assert "is it running?" in json.loads(done.stdout)["error"]

    (tmp_path / "file").touch()
    refused = plait("cni", "install", str(tmp_path / "file"))
    assert refused.code == 1
    assert "name another directory" in refused.err


@pytest.mark.parametrize(
    "setting",
    ['[plugins."io.containerd.grpc.v1.cri".cni]\nbin_dir = "%s"', '[plugins.cri.cni]\nbin_dirs = ["%s"]'],
)
def test_the_plugin_is_installed_where_containerd_and_the_distribution_look(
    plait: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, setting: str
) -> None:
    monkeypatch.setattr(cni, "FOLDERS", [tmp_path / each for each in ("opt", "debian", "fedora")])
    monkeypatch.setattr(cni, "CONTAINERD", tmp_path / "config.toml")
    (tmp_path / "debian").mkdir()
    cni.CONTAINERD.write_text(setting % (tmp_path / "own"))
    done = plait("cni", "install")
    assert sorted(each.parent.name for each in tmp_path.glob("*/plait-cni")) == ["debian", "opt", "own"]
    assert "containernetworking-plugins" in done.err

    cni.CONTAINERD.write_text("[plugins")
    assert "config.toml can't be read" in plait("cni", "install").err


def test_the_folders_of_cri_o_count_too(plait: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cni, "FOLDERS", [tmp_path / "opt"])
    monkeypatch.setattr(cni, "CONTAINERD", tmp_path / "absent")
    monkeypatch.setattr(cni, "CRIO", tmp_path / "crio.conf")
    (tmp_path / "crio.conf.d").mkdir()
    settings = f'[crio.network]\nnetwork_dir = "{tmp_path}/nets"\nplugin_dirs = ["{tmp_path}/own"]'
    (tmp_path / "crio.conf.d/10-crio.conf").write_text(settings)
    assert not plait.ok("cni", "install").err
    assert sorted(each.parent.name for each in tmp_path.glob("*/plait-cni")) == ["opt", "own"]
    assert cni.configuration_folder() == tmp_path / "nets"


RESTARTING, AT_BOOT = (f"7 plait-agent.service {job} waiting" for job in ("restart", "start"))


@pytest.mark.ci
@pytest.mark.parametrize("has_stale_socket", [False, True])
@pytest.mark.parametrize(
    ("command", "systemd", "waits"),
    [
        ("ADD", {"is-system-running": "starting"}, True),
        ("setup", {"is-system-running": "running", "is-active": "inactive"}, True),
        ("setup", {"is-system-running": "stopping"}, False),
        ("create", {"list-jobs": AT_BOOT, "is-active": "inactive"}, True),
        ("DEL", {"list-jobs": RESTARTING, "is-active": "deactivating"}, True),
        ("DEL", {"is-active": "activating"}, True),
        ("DEL", {"is-system-running": "running", "is-active": "inactive"}, False),
        ("teardown", {"list-jobs": "7 plait-agent.service stop running", "is-active": "deactivating"}, False),
        ("info", {}, False),
    ],
)
def test_the_plugin_waits_for_a_starting_agent_and_only_a_start_waits_for_a_stopped_one(
    plait: Cli, tmp_path: Path, command: str, systemd: dict[str, str], waits: bool, has_stale_socket: bool
) -> None:
    plugin = plait.ok("cni", "install", str(tmp_path)).out.strip()
    # The plugin asks systemd after its first attempt, and gets the first answer only when the agent listens.
    os.mkfifo(gate := tmp_path / "gate")
    answers = "".join(f"{verb}) echo {answer};; " for verb, answer in systemd.items())
    script = f"#!/bin/sh\n[ ! -p {gate} ] || /bin/cat {gate}\ncase $1 in {answers}esac\n"
    (tmp_path / "systemctl").write_text(script)
    (tmp_path / "systemctl").chmod(0o755)
    environment = {"PATH": str(tmp_path), "CNI_COMMAND": command, "PLAIT_SOCKET": str(tmp_path / "s")}
    arguments = [] if command.isupper() else [command]
    with socket.socket(socket.AF_UNIX) as agent:
        agent.settimeout(60)
        if has_stale_socket:
            agent.bind(environment["PLAIT_SOCKET"])
        process = subprocess.Popen(
            [plugin, *arguments], env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True
        )
        with gate.open("w"):
            gate.unlink()
            if not has_stale_socket:
                agent.bind(environment["PLAIT_SOCKET"])
            agent.listen()
        if not waits:
            assert ("refused" if has_stale_socket else "No such file") in process.communicate()[0]
            return
        with agent.accept()[0] as call:
            call.recv(65536)
            call.sendall(b'{"ok":[0,"done"]}\n')
        assert (process.communicate()[0], process.returncode) == ('"done"\n', 0)
