"""Checks a project that the action has sent. With `deploy`, it updates its folder and runs its deployment.

Compose reads the new files in a staging folder, so their mounts are known before any file is copied.
"""

import fcntl
import hashlib
import json
import os
import re
import shutil
import tarfile
import tempfile
import time
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule

from ..module_utils import env_files, host, project_folder, release
from ..module_utils.project_folder import Mount

_RECORD = ".plait-ansible.json"
"""The digests of the copied `files`, the paths of `data`, and the fingerprint of what is `deployed`."""
_WITHOUT_SCRIPT = "plait docker move --no-start && docker compose build && plait docker move"
_LAST_LINES = 120
_CONTAINERS_LINES = 50


class ProgramError(Exception):
    """A headline, and a program's output, which may have values of an env file."""


def unpack(archive: str, stage: Path) -> None:
    stage.mkdir(parents=True)
    with tarfile.open(archive) as packed:
        for member in packed:
            path = stage / member.name
            path.parent.mkdir(parents=True, exist_ok=True)
            if member.issym():
                path.symlink_to(member.linkname)
                continue
            if member.isdir():
                path.mkdir(exist_ok=True)
            else:
                with path.open("wb") as file:
                    shutil.copyfileobj(packed.extractfile(member), file)
            path.chmod(member.mode & 0o777)


def link_hosts_files(stage: Path, folder: Path, skipped: Collection[Path]) -> None:
    """Show Compose the files that only the host has, such as an env file with its secrets."""
    for path in folder.iterdir() if folder.is_dir() else ():
        staged = stage / path.name
        if staged.is_dir() and not staged.is_symlink():
            link_hosts_files(staged, path, skipped)
        elif os.path.lexists(staged) or (path in skipped and not path.is_dir()):
            continue
        elif path.resolve().name != "compose.plait.yaml":
            staged.symlink_to(path)


def read_config(module: AnsibleModule, root: Path, folder: Path, old: Collection[str]) -> dict[str, Any]:
    """Return the project as Compose will see it in `folder`. Raises ValueError, ProgramError."""
    stage = Path(f"{root}{folder}")
    link_hosts_files(stage, folder, {folder / name for name in old if name != ".env"})
    if (env := stage / ".env").exists():
        text = env_files.users_text(env.read_text(errors="surrogateescape"))
        env.unlink()
        env.write_text(text, errors="surrogateescape")
    has_plugin = host.output_of(module, "docker", "compose", "version")
    if not has_plugin and not module.get_bin_path("docker-compose"):
        raise ValueError("this host has no Docker Compose: install it (docs/reference/installation.md)")
    command = [*(("docker", "compose") if has_plugin else ("docker-compose",)), "--profile=*", "config"]
    status, output, errors = module.run_command(
        [*command, "--format=json"], cwd=str(stage), environ_update={"PWD": str(stage)}
    )
    if status:
        raise ProgramError("Compose refuses the project:", errors.replace(str(root), ""))
    return json.loads(output.replace(str(root), ""))


def check_services(config: Mapping[str, Any], params: Mapping[str, Any]) -> None:
    """Raise ValueError unless the plan fits the project."""
    services = project_folder.workloads(config)
    if config["name"] != params["name"]:
        raise ValueError(
            f"in {params['path']}, Compose calls the project {config['name']!r}, not {params['name']!r}: "
            f"write 'name: {params['name']}' in its Compose file, or correct plait_project_path; change "
            "plait_application only if the project has no data yet"
        )
    for name in set(params["named"]) - services.keys():
        raise ValueError(f"plait_placement has no valid service {name!r}: choose from {', '.join(services)}")
    if lacking := project_folder.unplaced(config, params["placed"], params["path"]):
        raise ValueError(f"no host would run {', '.join(lacking)}: add that to plait_placement")


def containers(module: AnsibleModule) -> list[dict[str, Any]]:
    """Return all of Docker's containers. Raises ValueError."""
    status, ids, errors = module.run_command(["docker", "ps", "--all", "--quiet"])
    if status:
        raise ValueError(f"Docker does not answer ({errors.strip()}): start it")
    # It fails for a container that has just ended, and still prints the others.
    return json.loads(module.run_command(["docker", "inspect", *ids.split()])[1]) if ids.strip() else []


def check_folder(present: Collection[Mapping[str, Any]], name: str, folder: Path) -> None:
    """Raise ValueError if the project runs from another folder, in which its data would stay behind."""
    for labels in (container["Config"]["Labels"] or {} for container in present):
        used = labels.get("com.docker.compose.project.working_dir", folder)
        if labels.get("com.docker.compose.project") == name and Path(used).resolve() != folder.resolve():
            raise ValueError(f"{name} runs from {used}, not from {folder}: set plait_project_path to that")


def present_mounts(present: Collection[Mapping[str, Any]]) -> Iterator[Mount]:
    for container in present:
        yield from (
            Mount(mount["Source"], mount["RW"]) for mount in container["Mounts"] if mount["Type"] == "bind"
        )


def looks(module: AnsibleModule, folder: Path) -> Iterator[tuple[float, list[release.Container]]]:
    """Yield the seconds that have passed and the deployment's containers, once in a second."""
    # After 'plait docker move', Compose knows only this host's services in the active profiles.
    listing = ["docker", "compose", "config", "--services"]
    status, output, _ = module.run_command(listing, cwd=str(folder), environ_update={"PWD": str(folder)})
    services, start = module.params["services"] if status else output.split(), time.monotonic()
    while True:
        yield time.monotonic() - start, release.deployed(containers(module), module.params["name"], services)
        time.sleep(1)


def last_lines(module: AnsibleModule, faults: Mapping[str, str]) -> Iterator[str]:
    for name, fault in faults.items():
        logs = ["sh", "-c", f'docker logs --tail {_CONTAINERS_LINES} "$0" 2>&1', name]
        yield module.run_command(logs, expand_user_and_vars=False, errors="replace")[1]
        yield f"container {name} {fault}: its last lines are above\n"


def deploy(module: AnsibleModule, folder: Path, command: str) -> str:
    """Run the deployment, and return its output. A user's command waits by itself. Raises ProgramError."""
    status, output, _ = module.run_command(
        ["sh", "-c", f"exec 2>&1 </dev/null; {command}"],
        cwd=str(folder),
        environ_update={"PWD": str(folder)},
        expand_user_and_vars=False,
        errors="replace",
    )
    faults = {}
    if command == _WITHOUT_SCRIPT:
        watch = looks(module, folder)
        faults = release.faults(next(watch)[1]) if status else release.await_steady(watch)
    if status or faults:
        output += "".join(last_lines(module, faults))
        raise ProgramError(f"The deployment has failed in {folder}:", output)
    return output


def env_texts(*folders: Path, names: Collection[str]) -> list[str]:
    chosen = {
        ".env",
        *(name for name in names if re.search(r"(^|[/.])env(\.(?!example|sample)[^/]*)?$", name)),
    }
    paths = (folder / name for folder in folders for name in chosen)
    return [path.read_text("utf-8-sig", errors="replace") for path in paths if path.is_file()]


def save(folder: Path, record: Mapping[str, Any]) -> None:
    fresh = folder / f"{_RECORD}.new"
    fresh.touch(0o600)
    fresh.write_text(json.dumps(record))
    fresh.replace(folder / _RECORD)


def run(module: AnsibleModule, folder: Path, root: Path) -> dict[str, Any]:
    """Return the module's result. Raises ValueError, ProgramError, OSError."""
    params, stage = module.params, Path(f"{root}{folder}")
    record = json.loads(host.text_of(folder / _RECORD) or '{"files": {}, "data": [], "deployed": ""}')
    present = containers(module)
    check_folder(present, params["name"], folder)
    shutil.copytree(stage, Path(f"{root}-read{folder}"), symlinks=True, copy_function=os.link)
    config = read_config(module, Path(f"{root}-read"), folder, record["files"])
    check_services(config, params)
    mounts, in_use = [*project_folder.mounts_in(config, str(folder))], [*present_mounts(present)]
    former = [mount.source for mount in in_use if mount.is_writable]
    former += [str(folder / name) for name in record["data"] if os.path.lexists(folder / name)]
    data = project_folder.data_paths(str(folder), mounts, former)
    if ".env" not in data:
        project_folder.check_env(stage, folder, record["files"])
    mounted = project_folder.paths_of(config, params["services"], str(folder))
    if not params["deploy"]:
        has = {name: os.path.lexists(folder / name) for name in data}
        sent = {name: digest for name, digest in project_folder.digests(stage).items() if not has.get(name)}
        return {"data": has, "lacking_targets": project_folder.lacking_targets(folder, sent, mounted)}

    contexts = [
        one["build"]["context"] for one in project_folder.workloads(config).values() if "build" in one
    ]
    readable = project_folder.protect_env_files(stage, folder, params["env_file"], mounted, contexts)
    new = project_folder.digests(stage)
    changes = project_folder.changes(folder, new, record["files"], data)
    for name in changes.kept:
        module.warn(
            f"{folder / name} is data, and differs from yours, so it stays: add /{name} to plait_exclude to "
            "keep it without this warning, or delete it on the host to get yours"
        )
    for name in sorted({*readable} & {*changes.copied}):
        module.warn(
            f"all users can read {folder / name}, because a container or a build may need it: otherwise "
            "add it to plait_exclude, or run 'chmod 600' on yours"
        )
    has_script = "deploy.sh" in new or (
        "deploy.sh" not in changes.removed and (folder / "deploy.sh").exists()
    )
    command = params["command"] or ("sh deploy.sh" if has_script else _WITHOUT_SCRIPT)
    # A changed .env on the host alone also changes the configuration.
    fingerprint = hashlib.sha256(json.dumps([config, params["services"], command]).encode()).hexdigest()
    is_due = params["force"] or params["is_stopped"] or record["deployed"] != fingerprint
    if not (is_due or changes.copied or changes.removed):
        return {}
    steps = [*(f"remove {name}" for name in changes.removed), *(f"copy {name}" for name in changes.copied)]
    result = {"changed": True, "diff": {"prepared": "\n".join((*steps, f"run {command}"))}}
    if module.check_mode:
        return result

    folder.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(folder, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise ValueError(f"another deployment runs in {folder}: wait until it ends") from None
    save(folder, record | {"data": data, "deployed": ""})
    project_folder.apply(stage, folder, changes, {mount.source for mount in in_use})
    record = {"files": {name: new[name] for name in new if name not in changes.kept}, "data": data}
    save(folder, record | {"deployed": ""})
    output = deploy(module, folder, command)
    save(folder, record | {"deployed": fingerprint})
    return result | {"notes": re.findall(r"^warning: (.*)", output, re.MULTILINE)}


def main() -> None:
    names = {"type": "list", "elements": "str", "required": True}
    flag = {"type": "bool", "default": False}
    module = host.start(
        {
            **{key: {"required": True} for key in ("archive", "path", "name", "command", "env_file")},
            **dict.fromkeys(("named", "placed", "services"), names),
            **dict.fromkeys(("deploy", "force", "is_stopped"), flag),
        }
    )
    folder = Path(os.path.normpath(os.path.expanduser(module.params["path"])))
    if not folder.is_absolute() or len(folder.parts) < 3:
        module.fail_json(
            msg=f"plait_project_path is {str(folder)!r}: write a folder of its own, like /srv/shop"
        )
    # Not in Ansible's folder, which its user could not remove with root's files in it.
    with tempfile.TemporaryDirectory(prefix="plait-ansible-", dir="/var/tmp") as work:
        root = Path(work, "stage").resolve()
        stage = Path(f"{root}{folder}")
        try:
            unpack(module.params["archive"], stage)
            new = [str(path.relative_to(stage)) for path in stage.rglob("*")]
            secrets = env_texts(stage, folder, names=[*new, *(os.listdir(folder) if folder.is_dir() else ())])
            result = run(module, folder, root)
        except (ValueError, OSError) as error:
            module.fail_json(msg=str(error))
        except ProgramError as error:
            headline, output = error.args
            lines = env_files.masked(output, secrets).splitlines()[-_LAST_LINES:]
            module.fail_json(msg="\n".join((headline, *lines)), changed=module.params["deploy"])
    for note in result.pop("notes", ()):
        module.warn(env_files.masked(note, secrets))
    module.exit_json(**result)


if __name__ == "__main__":
    main()
