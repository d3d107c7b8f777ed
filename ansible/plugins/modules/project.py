"""Checks a project that the action has sent, updates its folder, and runs its deployment.

Compose and Plait read the new files in a staging folder, so their mounts are known before any file is copied.
`module_utils/turns.py` explains the steps after the check.
"""

import fcntl
import json
import os
import re
import shutil
import tarfile
import tempfile
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule

from ..module_utils import env_files, host, project_folder, turns

_RECORD = ".plait-ansible.json"
"""The digests of the copied `files`, the paths of `data`, and the fingerprint of what is `deployed`.

`is_first`: the first deployment has begun, and has not passed the judge yet.
"""
_LAST_LINES = 120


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


def read_project(module: AnsibleModule, root: Path, folder: Path, old: Collection[str]) -> list[Any]:
    """Return Compose's configuration and Plait's mounts, as in `folder`. Raises ValueError, ProgramError."""
    stage = Path(f"{root}{folder}")
    link_hosts_files(stage, folder, {folder / name for name in old if name != ".env"})
    if (env := stage / ".env").exists():
        text = env_files.users_text(env.read_text(errors="surrogateescape"))
        env.unlink()
        env.write_text(text, errors="surrogateescape")
    has_plugin = host.output_of(module, "docker", "compose", "version")
    if not has_plugin and not module.get_bin_path("docker-compose"):
        raise ValueError("this host has no Docker Compose: install it (docs/reference/installation.md)")
    compose = ("docker", "compose") if has_plugin else ("docker-compose",)
    answers = []
    for name, command in (
        ("Compose", [*compose, "--profile=*", "config", "--format=json"]),
        ("Plait", [host.PLAIT, "docker", "mounts", "--output=json"]),
    ):
        status, output, errors = module.run_command(
            command, cwd=str(stage), environ_update={"PWD": str(stage)}
        )
        if status:
            raise ProgramError(f"{name} refuses the project:", errors.replace(str(root), ""))
        answers.append(json.loads(output.replace(str(root), "")))
    return answers


def check_services(config: Mapping[str, Any], modes: Mapping[str, str], params: Mapping[str, Any]) -> None:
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
    providers = {name for name, one in services.items() if "provider" in one and not one.get("profiles")}
    needed = (name for name in services if modes[name] != "optional" or name in providers)
    if lacking := [name for name in needed if name not in params["placed"]]:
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


def execute(module: AnsibleModule, folder: Path, commands: Sequence[str]) -> str:
    """Run shell commands until one fails, and return their output. Raises ProgramError."""
    variables = {"COMPOSE_REMOVE_ORPHANS": "true"} if module.params["remove_orphans"] else {}
    outputs = ""
    for command in commands:
        status, output, _ = module.run_command(
            ["sh", "-c", f"exec 2>&1 </dev/null; {command}"],
            cwd=str(folder),
            environ_update={"PWD": str(folder), **variables},
            expand_user_and_vars=False,
            errors="replace",
        )
        outputs += re.sub(r".*--remove-orphans.*", r"\g<0> (set plait_remove_orphans for that)", output)
        if status:
            raise ProgramError(f"The deployment has failed in {folder}:", outputs)
    return outputs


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


def lock(path: Path, flags: int, folder: Path) -> int:
    """Return the descriptor that holds the lock. Raises ValueError."""
    try:
        fcntl.flock(descriptor := os.open(path, flags, 0o600), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise ValueError(f"another deployment runs in {folder}: wait until it ends") from None
    return descriptor


def run(module: AnsibleModule, folder: Path, root: Path, secrets: env_files.Secrets) -> dict[str, Any]:
    """Return the module's result. Raises ValueError, ProgramError, OSError."""
    params, stage = module.params, Path(f"{root}{folder}")
    record = json.loads(host.text_of(folder / _RECORD) or '{"files": {}, "data": [], "deployed": ""}')
    present = containers(module)
    check_folder(present, params["name"], folder)
    shutil.copytree(stage, Path(f"{root}-read{folder}"), symlinks=True, copy_function=os.link)
    config, listed = read_project(module, Path(f"{root}-read"), folder, record["files"])
    secrets.add_project(config["name"], project_folder.workloads(config))
    if params["step"] == "judge":
        return {"output": execute(module, folder, [turns.JUDGE])}
    check_services(config, listed["modes"], params)
    in_use = [mount for container in present for mount in container["Mounts"] if mount["Type"] == "bind"]
    former = [mount["Source"] for mount in in_use if mount["RW"]]
    former += [str(folder / name) for name in record["data"] if os.path.lexists(folder / name)]
    data = project_folder.data_paths(str(folder), listed["mounts"], former)
    if ".env" not in data:
        project_folder.check_env(stage, folder, record["files"])
    mounted = project_folder.paths_of(config, listed["mounts"], params["services"])
    if params["step"] == "check":
        has = {name: os.path.lexists(folder / name) for name in data}
        sent = {name: digest for name, digest in project_folder.digests(stage).items() if not has.get(name)}
        elsewhere = {*params["placed"]} - {*params["services"]}
        return {
            "data": has,
            "has_new_upstream": project_folder.has_new_upstream(stage, folder, mounted, elsewhere),
            "lacking_targets": project_folder.lacking_targets(folder, sent, mounted),
            "mounts": [{key: one[key] for key in ("service", "path", "kind")} for one in listed["mounts"]],
            "is_serving": turns.is_serving(params["name"], present, record),
        }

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
    scripts = [stage / "deploy.sh", *(() if "deploy.sh" in changes.removed else [folder / "deploy.sh"])]
    script_file = next(filter(os.path.lexists, scripts), None)
    modes = {name: mode for name, mode in listed["modes"].items() if name in params["services"]}
    script = params["command"] or ("sh deploy.sh" if script_file else "")
    release = turns.Release(config, modes, script, params["remove_orphans"])
    turn = turns.plan_turn(release, present, record, params, has_changes=any(changes[:2]))
    result: dict[str, Any] = {"changed": turn.is_due}
    if turn.is_due:
        steps = [f"remove {name}" for name in changes.removed] + [f"copy {name}" for name in changes.copied]
        result["diff"] = {"prepared": "\n".join((*steps, *(f"run {one}" for one in turn.commands)))}
    if module.check_mode or not (turn.is_due or turn.is_first):
        return result

    folder.mkdir(parents=True, exist_ok=True)
    lock(Path(f"/run/plait-ansible-{params['name']}.lock"), os.O_CREAT, folder)
    if turn.is_due:
        copying = lock(folder, os.O_RDONLY, folder)  # `plait docker deploy` takes this lock, too.
        record |= {"data": data, "deployed": "", "is_first": turn.is_first}
        save(folder, record)
        record["files"] = {name: new[name] for name in new if name not in changes.kept}
        settings = {str(folder / name) for name in record["files"] if (stage / name).is_file()}
        text = params["command"] or (host.output_of(module, "cat", str(script_file)) if script_file else "")
        in_place = turns.updated_in_place(
            release, present, listed["mounts"], settings=settings, script_text=text
        )
        project_folder.apply(stage, folder, changes, in_place)
        save(folder, record)
        os.close(copying)
    if params["step"] == "copy":  # A move of data comes first.
        return result
    try:
        output = execute(module, folder, turn.commands)
    except ProgramError as error:
        if turn.is_waiting:
            return result | {"is_waiting": True}
        if not turns.awaits_fix(params["step"], error.args[1]):
            raise
        module.warn(
            f"a site of {folder} was down before, and still is: this is repeated after the later hosts"
        )
        return result | {"is_waiting": True, "output": error.args[1]}
    save(folder, record | {"deployed": release.fingerprint(containers(module)), "is_first": turn.is_waiting})
    return result | {"is_waiting": turn.is_waiting, "output": output}


def main() -> None:
    names = {"type": "list", "elements": "str", "required": True}
    module = host.start(
        {
            **{key: {"required": True} for key in ("archive", "path", "name", "command", "env_file", "step")},
            **dict.fromkeys(("named", "placed", "services"), names),
            **{key: {"type": "bool"} for key in ("force", "remove_orphans", "is_new", "is_first")},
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
            present = os.listdir(folder) if folder.is_dir() else ()
            secrets = env_files.Secrets(env_texts(stage, folder, names=[*new, *present]))
            result = run(module, folder, root, secrets)
        except (ValueError, OSError) as error:
            module.fail_json(msg=str(error))
        except ProgramError as error:
            headline, output = error.args
            lines = secrets.masked(output).splitlines()[-_LAST_LINES:]
            module.fail_json(
                msg="\n".join((headline, *lines)), changed=module.params["step"] in ("deploy", "finish")
            )
    output = result.pop("output", "")
    for note in re.findall(r"(?m)^warning: (.*)", output):
        module.warn(secrets.masked(note))
    module.exit_json(**result, replaced=[secrets.masked(line) for line in turns.replacements(output)])


if __name__ == "__main__":
    main()
