"""Installs or upgrades the package from `source`. It sends a file only to a host that needs it."""

from pathlib import Path
from typing import Any

from ansible.plugins.action import ActionBase

from ..plugin_utils.laptop import find_package

_INSTALLER = Path(__file__).parents[2] / "roles/plait/files/install.sh"


class ActionModule(ActionBase):
    def run(self, tmp: None = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        super().run(tmp, task_vars)
        source, state = str(self._task.args["source"]), self._task.args["state"]
        arguments = {"docker": self._task.args["docker"], "is_member": state["is_member"]}
        try:
            if source.startswith(("http://", "https://")):
                arguments["url"] = source.rstrip("/")
            else:
                package, version = find_package(source, state["architecture"])
                # A host that is no member yet may still lack Docker.
                if version == state["version"] and state["is_member"]:
                    return {"changed": False}
                arguments["version"] = version
                if not self._task.check_mode:
                    folder = self._make_tmp_path()
                    sent = [
                        self._transfer_file(str(file), folder + file.name) for file in (_INSTALLER, package)
                    ]
                    self._fixup_perms2((folder, *sent))
                    arguments["installer"] = sent[0]
            return self._execute_module("plait.cluster.package", arguments, task_vars=task_vars)
        except ValueError as error:
            return {"failed": True, "msg": str(error)}
        finally:
            self._remove_tmp_path(self._connection._shell.tmpdir)
