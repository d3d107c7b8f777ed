"""The module `project`, on a stand-in for Ansible and for the host's commands."""

import importlib
import json
import os
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from tests.unit.ansible.collection import env_files

REPLACED = "stop and start db, which has data\nwarning: a volume stays behind\n"
WAS_DOWN = "the site was failing before, so the cause may be on h2\n"


@pytest.fixture
def deploy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Takes a step whose deployment fails with some output."""
    monkeypatch.setitem(sys.modules, "ansible.module_utils.basic", SimpleNamespace(AnsibleModule=Any))
    project = importlib.import_module("plait_collection.modules.project")
    monkeypatch.setattr(project, "lock", lambda *_: os.open(tmp_path, os.O_RDONLY))  # Not in /run.
    root, folder = tmp_path / "stage", tmp_path / "shop"
    Path(f"{root}{folder}").mkdir(parents=True)

    def take(step: str, output: str) -> Any:
        answers = {
            "--format=json": (0, json.dumps({"name": "shop", "services": {"db": {}}}), ""),
            "--output=json": (0, json.dumps({"modes": {"db": "server"}, "mounts": []}), ""),
            "version": (0, "2.40.0", ""),
            "--quiet": (0, "", ""),
        }
        params = {"step": step, "name": "shop", "command": "", "env_file": ""}
        params |= dict.fromkeys(("named", "placed", "services"), ("db",))
        params |= dict.fromkeys(("force", "remove_orphans", "is_new", "is_first"), False)
        module = SimpleNamespace(params=params, check_mode=False, warn=print, get_bin_path=str)
        module.run_command = lambda command, **_: answers.get(command[-1], (1, output, ""))
        return project.run(module, folder, root, env_files.Secrets([]))

    return take


def test_a_deployment_that_waits_for_a_fix_reports_its_replacements_and_warnings(deploy: Any) -> None:
    result = deploy("deploy", REPLACED + WAS_DOWN)
    assert result["is_waiting"]
    assert REPLACED in result.get("output", "")


@pytest.mark.parametrize(("step", "output"), [("deploy", REPLACED), ("finish", REPLACED + WAS_DOWN)])
def test_any_other_failure_ends_the_playbook(deploy: Any, step: str, output: str) -> None:
    with pytest.raises(Exception, match="The deployment has failed"):
        deploy(step, output)
