"""The commands that a host runs in its turn of a deployment. Plait judges their result. Pure.

Rule 1: a host is deployed unless its files, settings and containers are as a deployment has left them.
Rule 2: in the step `deploy`, the hosts take turns, and a failure keeps the release from the later ones.
Rule 3: a first deployment replaces nothing, and its failure may be due to a later host. So it is judged, and
repeated if necessary, only in the step `finish`, which follows the last host's turn.
Rule 4: all hosts end with the step `judge`, because a later host's release may have broken their sites.
Rule 5: a later host may fix a site that was down before, so that failure waits for `finish`, too.
"""

import hashlib
import json
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from .project_folder import Mount, workloads

Container = Mapping[str, Any]
"""An entry of `docker inspect`."""

_DEPLOY = "plait docker deploy"
JUDGE = f"{_DEPLOY} --verify-only"


def _label(container: Container, name: str) -> str:
    return (container["Config"]["Labels"] or {}).get(f"com.docker.compose.{name}", "")


def _of_project(name: str, present: Iterable[Container]) -> list[Container]:
    return [one for one in present if _label(one, "project") == name and _label(one, "oneoff") != "True"]


class Release(NamedTuple):
    """`modes`: those of this host's services in `plait docker mounts`. `script`: the user's command."""

    config: Mapping[str, Any]
    modes: Mapping[str, str]
    script: str
    removes_orphans: bool

    @property
    def needed(self) -> set[str]:
        """The containers of a scheduled job or an optional service come and go without a deployment."""
        return {
            name
            for name in self.config.get("services") or ()
            if self.modes.get(name, "optional") != "optional"
        }

    def containers(self, present: Iterable[Container]) -> list[tuple[str, Container]]:
        return [(_label(one, "service"), one) for one in _of_project(self.config["name"], present)]

    def fingerprint(self, present: Iterable[Container]) -> str:
        own = ((name, one) for name, one in self.containers(present) if name in self.needed)
        made = {(name, _label(one, "config-hash"), one["Image"]) for name, one in own}
        return hashlib.sha256(json.dumps([self, sorted(made)]).encode()).hexdigest()

    def is_up(self, present: Iterable[Container]) -> bool:
        """Whether each server runs, and each other service runs or has ended with status 0."""
        states = [(name, one["State"]) for name, one in self.containers(present)]
        running = {name for name, state in states if state["Status"] == "running"}
        ended = {name for name, state in states if state["Status"] == "exited" and not state["ExitCode"]}
        return all(name in ended and self.modes[name] == "job" for name in self.needed - running)

    def has_orphans(self, present: Iterable[Container]) -> bool:
        return any(name not in workloads(self.config) for name, _ in self.containers(present))


class Turn(NamedTuple):
    """`is_due`: the host is deployed. `is_waiting`: it waits for the step `finish`."""

    commands: list[str]
    is_due: bool
    is_first: bool
    is_waiting: bool


def is_serving(name: str, present: Iterable[Container], record: Mapping[str, Any]) -> bool:
    """Whether a project runs here, and not only since a first deployment that has never passed."""
    return not record.get("is_first") and any(one["State"]["Running"] for one in _of_project(name, present))


def awaits_fix(step: str, output: str) -> bool:
    """Apply rule 5 to the output of a failure. A script may hide the command's exit status."""
    return step == "deploy" and re.search(r"(?m)^the site was failing before, ", output) is not None


def replacements(output: str) -> list[str]:
    """Return the lines that say how the command has replaced each service, and why."""
    return re.findall(r"(?m)^(?:rolling update of|stop and start|restart|Compose has stopped) .*", output)


def updated_in_place(
    release: Release,
    present: Sequence[Container],
    mounts: Iterable[Mount],
    *,
    settings: Collection[str],
    script_text: str,
) -> set[str]:
    """Return the mounted paths that keep their inodes, because their containers would keep the old content.

    But Plait takes such a change of a writable file for the service's own, and restarts no service with data.
    So it is replaced if Plait deploys, and the service's only data is `settings`, the laptop's own files.
    """
    with_data = {
        one["service"] for one in mounts if one["kind"] == "data" and one["host_path"] not in settings
    }
    restarted = release.needed - with_data if not release.script or _DEPLOY in script_text else set()
    ids = {one["Id"] for name, one in release.containers(present) if name in restarted}
    binds = ((one["Id"], mount) for one in present for mount in one["Mounts"] if mount["Type"] == "bind")
    return {mount["Source"] for id, mount in binds if not (mount["RW"] and id in ids)}


def plan_turn(
    release: Release,
    present: Sequence[Container],
    record: Mapping[str, Any],
    params: Mapping[str, Any],
    *,
    has_changes: bool,
) -> Turn:
    """`params`: the module's. `has_changes`: its folder differs from the laptop's."""
    is_last, is_first = params["step"] == "finish", bool(params["is_first"] or record.get("is_first"))
    is_asked = (
        params["force"] or params["is_new"] or (release.removes_orphans and release.has_orphans(present))
    )
    is_as_left = record["deployed"] == release.fingerprint(present) and release.is_up(present)
    is_due = has_changes or not is_as_left or bool(is_asked and not is_last)
    is_waiting = is_first and not is_last
    commands = []
    if is_due and is_first:
        # Docker would wait for up to a minute before it tries these again.
        own = _of_project(release.config["name"], present)
        commands += [f"docker restart {one['Id']} || true" for one in own if one["State"]["Restarting"]]
    if is_due:
        commands.append(release.script or (f"{_DEPLOY} --no-verify" if is_waiting else _DEPLOY))
    if not is_waiting and (release.script if is_due else is_last):
        commands.append(JUDGE)
    return Turn(commands, is_due, is_first, is_waiting)
