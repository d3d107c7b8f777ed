"""Sends a project to the module `project`: first its settings for a check, then all files but its data."""

import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ansible.plugins.action import ActionBase

from ..plugin_utils import laptop


class ActionModule(ActionBase):
    def run(self, tmp: None = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        super().run(tmp, task_vars)
        project = dict(self._task.args["project"])
        for key in ("exclude", "seed"):
            project[key] = [
                str(name) for name in (project[key] if isinstance(project[key], list) else [project[key]])
            ]
        try:
            if checked := self._task.args.get("checked"):
                files = laptop.project_files(project, checked["left_out"])
                return self._send(files, project, task_vars, deploy=True, force=self._task.args["force"])
            files = laptop.project_files(project)
            result = self._send(laptop.settings_among(files), project, task_vars, deploy=False)
            if not result.get("failed"):
                result["left_out"] = laptop.data_to_leave_out(files, result["data"], project["seed"])
            return result
        except ValueError as error:
            return {"failed": True, "msg": str(error)}
        finally:
            self._remove_tmp_path(self._connection._shell.tmpdir)

    def _send(
        self, files: Mapping[str, Path], project: Mapping[str, Any], task_vars: Any, **arguments: object
    ) -> dict[str, Any]:
        plan, host = self._task.args["plan"], task_vars["inventory_hostname"]
        with tempfile.NamedTemporaryFile() as archive:
            laptop.pack(files, Path(archive.name))
            folder = self._make_tmp_path()
            sent = self._transfer_file(archive.name, f"{folder}project.tar.gz")
        self._fixup_perms2((folder, sent), execute=False)
        arguments |= {key: plan[key] for key in ("name", "named", "placed")}
        arguments |= {"archive": sent, "path": project["path"], "command": project["command"]}
        arguments |= {"services": plan["services"][host], "is_stopped": host in plan["stopped"]}
        return self._execute_module("plait.cluster.project", arguments, task_vars=task_vars)
