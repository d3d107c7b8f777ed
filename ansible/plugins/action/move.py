"""Carries out the moves of a plan, by `plugin_utils/moves.py`.

An action has one connection, and a move needs two. So the task loops over the hosts, and each turn gets
a connection with all its settings. The loop runs in one process, and its last turn uses them all.
"""

import fcntl
import os
import shlex
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path, PurePosixPath
from typing import Any

from ansible.errors import AnsibleError
from ansible.plugins.action import ActionBase
from ansible.utils.display import Display

from ..module_utils.data_folders import incoming
from ..plugin_utils import moves, streams

_TAR = ("tar", "--file=-", "--numeric-owner", "--xattrs", "--xattrs-include=*")
"""Access control lists are extended attributes, too."""
_hosts: dict[str, "ActionModule"] = {}


class ActionModule(ActionBase):
    """A `moves.Host`."""

    def run(self, tmp: None = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        super().run(tmp, task_vars)
        self.name, self._variables = self._task.args["host"], dict(task_vars)
        _hosts[self._task.delegate_to] = self
        planned, display, reports = self._task.args["moves"], Display(), []
        if not all(move[end] in _hosts for move in planned for end in ("source", "target")):
            return {}
        # Ansible's worker outlives a playbook that is killed.
        lock = os.open(Path(self._task.args["folder"]).expanduser(), os.O_RDONLY)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX)
            for move in planned:
                ends = move["services"], _hosts[move["source"]], _hosts[move["target"]]
                is_dry = self._task.check_mode
                reports.append(moves.rehearse(*ends) if is_dry else moves.carry_out(*ends, display.warning))
                display.display(reports[-1])
        except moves.MoveError as error:
            return {"failed": True, "changed": any(reports), "msg": str(error)}
        finally:
            os.close(lock)
        return {"changed": any(reports)}

    def take(
        self, step: str, services: Sequence[str], mounts: Sequence[moves.Mount] = ()
    ) -> Mapping[str, Any]:
        arguments = {key: self._task.args[key] for key in ("name", "path")}
        arguments |= {"step": step, "services": services, "mounts": list(mounts)}
        Display().v(f"{step} {', '.join(services)}", host=self.name)
        try:
            result = self._execute_module("plait.cluster.move", arguments, task_vars=self._variables)
            if step in ("check", "prepare") and not result.get("failed"):
                with self._started("true"):  # A stream has to work before anything stops.
                    pass
        except (AnsibleError, OSError) as error:
            result = {"failed": True, "msg": str(error)}
        if result.get("failed"):
            raise moves.MoveError(f"The step {step!r} has failed on {self.name}: {result['msg']}")
        return result

    def send(self, mount: moves.Mount, target: "ActionModule") -> None:
        origin, into = (
            PurePosixPath(mount["origin"]["host_path"]),
            incoming(Path(mount["host_path"]), mount["origin"]["type"]),
        )
        pack = (*_TAR, "--create", "--format=posix", "--sparse", "-C", str(origin.parent), f"./{origin.name}")
        unpack = (*_TAR, "--extract", "--same-owner", "--same-permissions", "-C", str(into))
        Display().display(f"copying {mount['source']} from {self.name} to {target.name}")
        try:
            with target._started(*unpack) as receiver, self._started(*pack) as sender:
                streams.pump(sender, receiver)
        except OSError as error:
            raise moves.MoveError(
                f"The copy of {mount['source']} to {target.name} has failed: {error}"
            ) from None

    def _started(self, *command: str) -> AbstractContextManager[Any]:
        """Ansible's own calls keep all input and output in memory, so this borrows their command line."""
        connection, line = self._connection, f"echo {streams.READY}; exec {shlex.join(command)}"
        if connection.become:
            line = connection.become.build_become_command(line, connection._shell)
        if connection.transport == "local":
            return streams.started(["sh", "-c", line], connection.become)
        if connection.transport != "ssh":
            raise OSError(f"a move can't use the connection {connection.transport!r}: use ssh")
        ssh = connection._build_command(
            connection.get_option("ssh_executable"), "ssh", "-T", connection.host, line
        )
        return streams.started(ssh, connection.become)
