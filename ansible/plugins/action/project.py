"""Sends a project to the module `project`: first its settings for a check, then all files but its data."""

import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ansible.errors import AnsibleError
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
            if self._task.args["step"] in ("copy", "deploy", "finish"):
                left_out = self._task.args["checked"]["left_out"]
                with self._decrypted(laptop.project_files(project, left_out)) as files:
                    return self._send(files, project, task_vars)
            files = laptop.project_files(project)
            with self._decrypted(files) as readable:
                result = self._send(laptop.settings_among(readable), project, task_vars)
            if "data" in result:
                laptop.check_links(files, result["lacking_targets"])
                result["left_out"] = laptop.data_to_leave_out(files, result["data"], project["seed"])
            return result
        except ValueError as error:
            return {"failed": True, "msg": str(error)}
        finally:
            self._remove_tmp_path(self._connection._shell.tmpdir)

    @contextmanager
    def _decrypted(self, files: Mapping[str, Path]) -> Iterator[Mapping[str, Path]]:
        """Yield the files with a `.env` that Ansible Vault has decrypted. Raises ValueError."""
        if ".env" not in files:
            yield files
            return
        try:
            plain = self._loader.get_real_file(str(files[".env"]))
        except AnsibleError as error:
            raise ValueError(
                f"{files['.env']} can't be read ({error.message}): if it is encrypted, add --ask-vault-pass"
            ) from None
        try:
            yield {**files, ".env": Path(plain)}
        finally:
            self._loader.cleanup_tmp_file(plain)

    def _send(self, files: Mapping[str, Path], project: Mapping[str, Any], task_vars: Any) -> dict[str, Any]:
        plan, host = self._task.args["plan"], task_vars["inventory_hostname"]
        with tempfile.NamedTemporaryFile() as archive:
            laptop.pack(files, Path(archive.name))
            folder = self._make_tmp_path()
            sent = self._transfer_file(archive.name, f"{folder}project.tar.gz")
        self._fixup_perms2((folder, sent), execute=False)
        arguments = {key: project[key] for key in ("path", "command", "force", "remove_orphans")}
        arguments |= {key: plan.get(key) for key in ("name", "named", "placed", "is_new", "is_first")}
        arguments |= {"archive": sent, "step": self._task.args["step"], "services": plan["services"][host]}
        arguments |= {"env_file": laptop.env_files_name(project)}
        return self._execute_module("plait.cluster.project", arguments, task_vars=task_vars)
