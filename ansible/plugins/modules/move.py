"""Takes one step of `plugin_utils/moves.py` on a host."""

import fcntl
import json
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule

from ..module_utils import data_folders, env_files, host

_LOCK = "/run/plait-ansible-move.lock"
_MOVES = {"check": ("--remove", "--dry-run"), "stop": ("--remove",), "start": ("--add",)}
_LAST_LINES = 40


class Steps:
    """Methods raise ValueError and OSError."""

    def __init__(self, module: AnsibleModule) -> None:
        self.module, self.services, self.mounts = module, module.params["services"], module.params["mounts"]
        self.name, self.folder = module.params["name"], Path(module.params["path"]).expanduser()

    def take(self, step: str) -> dict[str, Any]:
        if step in _MOVES:
            self._run(host.PLAIT, "docker", "move", *_MOVES[step], "--only", *self.services)
            return self.look() if step == "stop" else {}
        return getattr(self, step)() or {}

    def masked(self, text: str) -> str:
        """A failed start prints the service's log."""
        secrets = env_files.Secrets([host.text_of(self.folder / ".env")])
        with suppress(ValueError):
            secrets.add_project(self.name, self._config()["services"])
        return "\n".join(secrets.masked(text).splitlines()[-_LAST_LINES:])

    def look(self) -> dict[str, Any]:
        """`starts`: when the services' containers have last started. `down_s`: since a move's stop."""
        rows, containers = self._rows(), self._containers("--all")
        own = [c for c in containers if self._service_of(c) in self.services]
        starts = [c["State"]["StartedAt"] for c in own if not c["State"]["StartedAt"].startswith("0001")]
        left = [time.time() - row["left_at"] for row in rows if row["left_at"]]
        mounts = [self._described(row, containers) for row in rows]
        return {"mounts": mounts, "starts": starts, "down_s": max(left, default=None)}

    def prepare(self) -> dict[str, Any]:
        """Get the images, and create the volumes as Compose would. Its `create` would fill them."""
        config = self._config()
        services = {name: one for name, one in config["services"].items() if "provider" not in one}
        images = {name: one.get("image", f"{config['name']}-{name}") for name, one in services.items()}
        needed = {images[name]: name for name in self.services if name in images}
        if built := [name for name in services if "build" in services[name] and images[name] in needed]:
            self._compose("build", *built)
        for image, name in needed.items():
            if not host.output_of(self.module, "docker", "image", "inspect", image):
                self._compose("pull", "--quiet", name)
        rows = self._rows()
        lacking = {row["volume"] for row in rows} - {*self._run("docker", "volume", "ls", "--quiet").split()}
        for key, volume in config.get("volumes", {}).items():
            if volume["name"] not in lacking:
                continue
            if volume.get("external"):
                raise ValueError(f"the external volume {volume['name']!r} is missing: create it there")
            driver, given = volume.get("driver", "local"), volume.get("driver_opts", {})
            if driver != "local" or ("type" in given and "bind" not in given.get("o", "")):
                continue  # It gets no copy, and its options may have a password, which `ps` would show.
            labels = {"com.docker.compose.project": self.name, "com.docker.compose.volume": key}
            options = [f"--label={k}={v}" for k, v in (volume.get("labels", {}) | labels).items()]
            options += (f"--opt={k}={v}".replace("$$", "$") for k, v in given.items())
            self._run("docker", "volume", "create", *options, volume["name"])
        self.mounts = rows
        self.discard()
        return self.look()

    def discard(self) -> None:
        for mount in (mount for mount in self.mounts if mount["host_path"] and mount["kind"] == "data"):
            data_folders.discard(Path(mount["host_path"]).resolve())

    def clear(self) -> dict[str, Any]:
        """Set the present files aside: those of a volume in a new volume, others beside their folder."""
        lines, suffix = [], time.strftime("before-%Y%m%d-%H%M%S", time.gmtime())
        for mount, path in self._unused():
            if entries := data_folders.entries(path):
                aside = place = path.with_name(f"{path.name}.{suffix}")
                if mount["volume"] and path.name == "_data":
                    name = self._run("docker", "volume", "create", f"{mount['volume']}.{suffix}").strip()
                    aside, place = path.parent.with_name(name) / "_data", f"the volume {name}"
                aside.mkdir(exist_ok=True)
                if path.is_dir():
                    self._run("chown", f"--reference={path}", str(aside))
                    aside.chmod(path.stat().st_mode)
                for first in range(0, len(entries), 1000):
                    self._run("mv", "-t", str(aside), *map(str, entries[first : first + 1000]))
                lines.append(f"had files in {mount['source']}, which are now in {place}")
            data_folders.incoming(path, mount["origin"]["type"]).mkdir(0o700, parents=True)
        return {"set_aside": lines}

    def install(self) -> None:
        for mount, path in self._unused():
            # After a power cut, a file can have its size and date, which the guard compares, but no content.
            self._run("sync", "--file-system", str(data_folders.incoming(path, mount["origin"]["type"])))
            data_folders.install(path, mount["origin"]["type"])
            self._run("sync", "--file-system", str(path))

    def _unused(self) -> Iterator[tuple[Mapping[str, Any], Path]]:
        """Another run may have finished the move since the look."""
        containers = self._containers()
        for mount in self.mounts:
            if self._users(mount, containers):
                raise ValueError(f"a container uses {mount['source']} now: run this again")
            yield mount, Path(mount["host_path"])

    def _described(self, row: dict[str, Any], containers: list[dict[str, Any]]) -> dict[str, Any]:
        if not row["host_path"] or row["kind"] == "no-data" or row["is_remote"]:
            return row | {"type": "", "is_in_use": False}
        path = Path(row["host_path"]).resolve()
        row |= data_folders.facts(path) if row["kind"] == "data" else {"type": ""}
        row |= {"host_path": str(path), **data_folders.space(path)}
        is_systems = self.folder.resolve().is_relative_to(path) or (
            data_folders.entries(path) and host.output_of(self.module, "dpkg-query", "--search", str(path))
        )
        users = self._users(row, containers)
        writers = [c["Name"].lstrip("/") for c, writes in users if writes and not self._service_of(c)]
        return row | {"is_in_use": bool(is_systems or users), "foreign_writers": writers}

    @staticmethod
    def _users(mount: Mapping[str, Any], containers: list[dict[str, Any]]) -> list[tuple[Any, bool]]:
        """Return the running containers that mount it or a part of it, and whether each may write."""
        used = ((c, one) for c in containers if c["State"]["Running"] for one in c["Mounts"] if one["Source"])
        return [
            (container, one["RW"])
            for container, one in used
            if one.get("Name") == mount["source"]
            or Path(one["Source"]).resolve().is_relative_to(mount["host_path"])
        ]

    def _service_of(self, container: Mapping[str, Any]) -> str:
        """Return "" for a container outside of the project."""
        labels = container["Config"]["Labels"] or {}
        is_own = labels.get("com.docker.compose.project") == self.name
        return labels.get("com.docker.compose.service", "") if is_own else ""

    def _rows(self) -> list[dict[str, Any]]:
        named = (f"--measure={service}" for service in self.services)
        return json.loads(self._run(host.PLAIT, "docker", "mounts", "--output=json", *named))["mounts"]

    def _containers(self, *options: str) -> list[dict[str, Any]]:
        ids = self._run("docker", "ps", "--quiet", *options).split()
        # It fails for a container that has just ended, and still prints the others.
        return json.loads(self.module.run_command(["docker", "inspect", *ids])[1]) if ids else []

    def _config(self) -> dict[str, Any]:
        return json.loads(self._compose("config", "--format=json"))

    def _compose(self, *arguments: str) -> str:
        has_plugin = host.output_of(self.module, "docker", "compose", "version")
        return self._run(
            *(("docker", "compose") if has_plugin else ("docker-compose",)), "--profile=*", *arguments
        )

    def _run(self, *command: str) -> str:
        folder = str(self.folder) if self.folder.is_dir() else "/"
        status, output, errors = self.module.run_command(
            list(command),
            cwd=folder,
            environ_update={"PWD": folder},
            expand_user_and_vars=False,
            errors="replace",
        )
        if status:
            raise ValueError(output + errors)
        return output


def main() -> None:
    texts = {key: {"required": True} for key in ("step", "path", "name")}
    lists = {"services": {"type": "list", "elements": "str"}, "mounts": {"type": "list", "elements": "dict"}}
    module = host.start(texts | lists)
    # The step of a playbook that was killed may still run.
    fcntl.flock(os.open(_LOCK, os.O_CREAT, 0o600), fcntl.LOCK_EX)
    steps = Steps(module)
    try:
        module.exit_json(**steps.take(module.params["step"]))
    except (ValueError, OSError) as error:
        module.fail_json(msg=steps.masked(str(error)))


if __name__ == "__main__":
    main()
