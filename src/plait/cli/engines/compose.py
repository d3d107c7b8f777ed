"""`plait docker move` and `plait docker deploy`."""

import os
import re
import shutil
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from plait.cli.commands import local_command, refuse_given
from plait.cli.interrupts import Interrupted
from plait.cli.output import remark
from plait.cli.session import Session
from plait.operations.results import Columns, Result, Table
from plait.runtime import agentless

if TYPE_CHECKING:
    from plait.docker.compose.folder import ProjectFolder
    from plait.docker.compose.moving import Mover, Outcome
    from plait.docker.compose.request import Request

project_name_option = click.option(
    "--project-name", metavar="NAME", help="The project's name in Compose [default: as in Compose]."
)
env_files_option = click.option(
    "--env-file",
    "env_files",
    type=click.Path(path_type=Path),
    multiple=True,
    help="A file with variables (repeatable) [default: .env].",
)


_MOVES_OPTIONS = (
    click.argument("services", nargs=-1),
    click.option(
        "-f",
        "--file",
        "files",
        type=click.Path(path_type=Path, exists=True, dir_okay=False),
        multiple=True,
        help="A file of the project (repeatable) [default: as in Compose].",
    ),
    project_name_option,
    env_files_option,
    click.option(
        "--all", "runs_all", is_flag=True, help="Run all services here, even if other hosts run them."
    ),
    click.option("--add", is_flag=True, help="Run SERVICES here, besides this host's others."),
    click.option("--remove", is_flag=True, help="Take SERVICES from this host, and keep its others."),
    click.option(
        "--only",
        "is_only",
        is_flag=True,
        help="Start and stop only the services that come or go, and do not deploy this host's others.",
    ),
    click.option(
        "--accept-data",
        "accepted_data",
        metavar="SERVICE[:PATH]",
        multiple=True,
        help="Start a service with this host's volumes as they are, even if they are empty, differ from its "
        "data, or are a separate copy. With PATH, only the one at that path of its container (repeatable).",
    ),
    click.option(
        "--copied",
        "has_copied",
        is_flag=True,
        help="The files here are a complete and current copy of data that can't be compared, for example "
        "because its host has died. An empty volume is still refused.",
    ),
    click.option(
        "--remove-orphans",
        is_flag=True,
        help="Remove the containers of services that the files lack, but no volume.",
    ),
    click.option(
        "--renumber",
        is_flag=True,
        help="Give new subnets to this host's networks that overlap the project's.",
    ),
    click.option("--dry-run", "is_dry", is_flag=True, help="Only run the checks, and print the steps."),
)
_CHOOSES_CODE = re.compile(r"PATH|PYTHON(HOME|PATH|USERBASE)|(LD|SUDO)_.*")


def _moves_options(command: Callable[..., None]) -> Callable[..., None]:
    for option in reversed(_MOVES_OPTIONS):
        command = option(command)
    return command


@local_command(
    "plait docker move",
    "plait docker move api worker",
    "plait docker move --add mailer",
    "plait docker move --remove db --only",
    "plait docker move --undo",
)
@_moves_options
@click.option("--no-start", is_flag=True, help="Start no container, because a script deploys them.")
@click.option("--undo", is_flag=True, help="Move the project back to Docker's bridges.")
def move(session: Session, **given: Any) -> None:
    """Place services of this folder's Compose project on this host, and start them.

    With SERVICES, this host runs only these, and finds the others on other hosts. Without them it runs those
    that belong to it, or else all. The cluster stores that: see 'plait application'.

    The command checks the project before it stops anything. Its first run adopts the networks, and leaves the
    containers that stay as they are. Later runs deploy, as 'docker compose up -d' does. It writes
    compose.plait.yaml, with which Compose leaves the services of other hosts out.

    Every writable mount is data, and a service starts only on its data or on an equal copy. The label
    plait.no-data lists its paths that need no copy, such as a folder of logs.
    """
    from plait.docker.compose.moving import Mover
    from plait.docker.compose.reading import read_project

    folder, request = _request(session, **given)
    mover = Mover(*read_project(folder, session, request), remark, given["is_dry"])
    _send(session, _move(mover, request, renumber=given["renumber"], undo=given["undo"]), undo=given["undo"])


@local_command(
    "plait docker deploy",
    "plait docker deploy --remove-orphans",
    "plait docker deploy api worker",
    "plait docker deploy --verify-only",
)
@_moves_options
@click.option("--no-verify", is_flag=True, help="Don't judge whether the deployment has worked.")
@click.option("--verify-only", is_flag=True, help="Only judge this host's containers, and change nothing.")
def deploy(session: Session, no_verify: bool, verify_only: bool, **given: Any) -> None:
    """Deploy this folder's Compose project on this host, and check that it works.

    The command does what 'plait docker move' does, builds the images, and runs the service with the label
    plait.migration. A changed service gets a rolling update if it has a load balancer and a health check, and
    no data, ports or container_name. A service without data is also restarted for a changed mounted file.

    Then each container must be healthy and run for 5 seconds, or be a job that has ended well, and no site
    on this host may answer with a 5xx. Otherwise the services without data are rolled back, and the exit
    status is 1.

    For another user than root, the command runs itself by sudo, with that user's variables and logins.
    """
    from plait.docker.compose import reading
    from plait.docker.compose.moving import Mover
    from plait.docker.deploy import deploying, services
    from plait.docker.deploy.watching import Watcher

    if verify_only:
        choosing = given.keys() - {"files", "project_name", "env_files", "remove_orphans"}
        refuse_given("no_verify", *choosing, beside="--verify-only")
    if os.geteuid():
        _run_as_root(session)
    folder, request = _request(session, **given, is_deployment=True)
    with deploying.locked(folder.path, remark):
        project, clients = reading.read_project(folder, session, request)
        services.check_labels(project.config)
        mover = Mover(project, clients, remark, given["is_dry"])
        outcome = None if verify_only else _move(mover, request, renumber=given["renumber"])
        host = project.agent.host if project.agent else reading.agentless_host(project, clients)
        cluster = session.run(partial(reading.read_cluster, project, host))
        if outcome is None:
            deploying.verify(Watcher(project, clients, cluster))
            return
        plan = outcome.plan
        state = os.environ.get("PLAIT_STATE_DIR") or session.in_file("state_dir", str)[0]
        notes = Path(state or "/var/lib/plait", "deployments", f"{project.config.name}.json")
        watcher = Watcher(project.as_recorded_in(plan.placed or cluster.stored, host), clients, cluster)
        if given["is_dry"]:
            deploying.preview(watcher, plan, notes)
        else:
            try:
                deploying.deploy(watcher, plan, notes, verifies=not no_verify)
            except KeyboardInterrupt:
                problem = "interrupted, so a version that is not judged may be serving"
                raise Interrupted(f"{problem}: run the command again") from None
        _send(session, mover.outcome(plan, cluster))


def _run_as_root(session: Session) -> None:
    """Replace this process, and keep the variables that the Compose files may use."""
    from plait.net.processes import programs

    variables = {"DOCKER_CONFIG": str(Path.home() / ".docker"), "BUILDX_CONFIG": "/root/.docker/buildx"}
    variables |= os.environ
    names = [name for name in variables if name.isidentifier() and not _CHOOSES_CODE.fullmatch(name)]
    program = sys.argv[0] if os.access(sys.argv[0], os.X_OK) else shutil.which("plait") or "plait"
    try:
        # sudo-rs ignores -E. With the names, the other sudo would write the values to its log.
        version = programs.run("sudo", "--version")
        keep = f"--preserve-env={','.join(names)}" if "sudo-rs" in version.stdout + version.stderr else "-E"
        asking = [] if session.can_ask else ["-n"]
        command = ["sudo", *asking, keep, os.path.abspath(program), *sys.argv[1:]]
        os.execvpe("sudo", command, {name: variables[name] for name in (*names, "PATH")})
    except OSError as error:
        raise click.ClickException(
            f"sudo can't be run ({error.strerror}): install it, or run this as root"
        ) from None


def _request(
    session: Session,
    *,
    services: tuple[str, ...],
    files: tuple[Path, ...],
    project_name: str | None,
    env_files: tuple[Path, ...],
    runs_all: bool,
    add: bool,
    remove: bool,
    is_only: bool,
    accepted_data: tuple[str, ...],
    has_copied: bool,
    remove_orphans: bool,
    renumber: bool,
    is_dry: bool,
    no_start: bool = False,
    undo: bool = False,
    is_deployment: bool = False,
) -> "tuple[ProjectFolder, Request]":
    from plait.docker.compose.client import find_compose
    from plait.docker.compose.folder import find_folder
    from plait.docker.compose.request import Choice, Request

    if bool(services) + runs_all + undo > 1:
        raise click.UsageError("SERVICES, --all and --undo exclude each other: give only one")
    if add + remove > bool(services):
        raise click.UsageError(
            "--add and --remove need SERVICES, and exclude each other: give one with names"
        )
    if undo and (no_start or renumber):
        raise click.UsageError("--undo takes neither --no-start nor --renumber: leave them out")
    if undo and is_only:
        raise click.UsageError("--undo moves the whole project back: leave out --only")
    if undo and (accepted_data or has_copied):
        raise click.UsageError("--undo takes over no data: leave out --accept-data and --copied")
    if session.project_option:
        raise click.UsageError("-p and --project name a project of Plait: for Compose's, use --project-name")
    if not undo and agentless.lacks_store(session.store_url):
        raise click.ClickException(agentless.NO_MOVE)
    given = {Choice.ALL: runs_all, Choice.ADD: add, Choice.REMOVE: remove, Choice.EXACTLY: services}
    choice = next(filter(given.get, given), Choice.AS_BEFORE)
    folder = find_folder(find_compose(Path()), files, env_files, project_name)
    env_files = env_files or tuple(Path(os.path.relpath(file)) for file in folder.env_files)
    named = {"-f": files, "--env-file": env_files, "--project-name": [project_name] if project_name else []}
    flags = {"--undo": undo, "--dry-run": is_dry, "--no-start": no_start, "--renumber": renumber}
    return folder, Request(
        choice,
        frozenset(services),
        starts=not (no_start or is_deployment),
        accepted_data=frozenset(accepted_data),
        removes_orphans=remove_orphans or folder.removes_orphans,
        project_options=tuple(
            word for option in named for value in named[option] for word in (option, str(value))
        ),
        flags=tuple(
            flag for flag, is_set in (flags | {"--remove-orphans": remove_orphans}).items() if is_set
        ),
        is_only=is_only,
        has_copied=has_copied,
        verb="deploy" if is_deployment else "move",
    )


def _move(mover: "Mover", request: "Request", *, renumber: bool, undo: bool = False) -> "Outcome":
    from plait.docker.compose.findings import DataRefusal

    try:
        return mover.move_back(request) if undo else mover.move(request, renumber=renumber)
    except DataRefusal as refusal:
        for line in (*refusal.lines, *refusal.other_paths):
            remark(line)
        raise


def _send(session: Session, outcome: "Outcome", *, undo: bool = False) -> None:
    rows = [service._asdict() for service in outcome.services]
    answer = {
        "name": outcome.project,
        "driver": "bridge" if undo else "plait",
        "here": list(outcome.plan.here),
        "elsewhere": list(outcome.plan.elsewhere),
        "services": rows,
        "steps": [str(step) for step in outcome.plan.steps],
    }
    columns = ("service", "runs_on") if undo else ("service", "belongs_to", "runs_on")
    session.send(Result(answer, [Table(rows, Columns(columns))]))
