"""A deployment updates a host's folder, and never copies over its data or deletes it."""

import tarfile
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest
from tests.unit.ansible.collection import laptop, project_folder


def write(folder: Path, files: Mapping[str, str]) -> Path:
    """A text that begins with -> is a link's target."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).symlink_to(text[2:]) if text.startswith("->") else (folder / name).write_text(text)
    return folder


class Host:
    def __init__(self, root: Path) -> None:
        self.root, self.folder, self.record = root, write(root / "my shop", {}), dict[str, str]()

    def deploy(self, files: Mapping[str, str], data: Sequence[str] = ()) -> Any:
        stage = write(Path(tempfile.mkdtemp(dir=self.root)), files)
        new = project_folder.digests(stage)
        changes = project_folder.changes(self.folder, new, self.record, data)
        project_folder.apply(stage, self.folder, changes, {str(self.folder / name) for name in data})
        self.record = {name: new[name] for name in new if name not in changes.kept}
        return changes

    @property
    def files(self) -> dict[str, str]:
        paths = self.folder.rglob("*")
        return {str(path.relative_to(self.folder)): path.read_text() for path in paths if path.is_file()}


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


def mount(host_path: str, kind: str = "data", service: str = "app") -> dict[str, str]:
    return {"service": service, "host_path": host_path, "kind": kind}


def data_of(*mounts: dict[str, str], former: Sequence[str] = ()) -> list[str]:
    return project_folder.data_paths("/srv/shop", mounts, former)


def test_plait_s_data_in_the_folder_is_protected() -> None:
    others = mount("/srv/shop/db", "read-only"), mount("/srv/shop/logs", "no-data")
    assert data_of(mount("/srv/shop/db"), mount("/srv/shop2/other"), mount(""), *others) == ["db"]


def test_a_host_needs_the_paths_of_its_own_jobs_and_hooks() -> None:
    mounts = [mount(f"/{name}", service=name) for name in ("own", "other")]
    services = {"web": {"pre_start": [{"secrets": [{"source": "key"}]}]}}
    config = {"services": services, "secrets": {"key": {"file": "/key"}}}
    assert project_folder.paths_of(config, mounts, ["web", "own"]) == {"/key", "/own"}


def test_a_path_stays_data_until_the_files_say_otherwise() -> None:
    former = ["/srv/shop/db", "/srv/shop/site", "/srv/shop/logs", "/"]
    mounts = mount("/srv/shop/site", "read-only"), mount("/srv/shop/logs", "no-data")
    assert data_of(*mounts, former=former) == ["db"]


@pytest.mark.parametrize("source", ["/srv/shop", "/srv"])
def test_a_project_that_is_all_data_is_refused(source: str) -> None:
    with pytest.raises(ValueError, match="the whole project is data"):
        data_of(mount(source))


def test_a_second_deployment_changes_nothing(host: Host) -> None:
    files = {"a b/c": "1", "link": "->a b", ".env": "A=b\r\n", "init/x": "2", "nginx.conf": "3"}
    host.deploy(files, ["init", "nginx.conf"])
    with (host.folder / ".env").open("a") as env:
        env.write("\n COMPOSE_FILE=compose.yaml:compose.plait.yaml\n")
    assert host.deploy(files, ["init", "nginx.conf"]) == ([], [], [])


def test_data_is_created_once_and_then_neither_replaced_nor_removed(host: Host) -> None:
    host.deploy({"db/a": "seed", "db/b": "seed"}, ["db"])
    host.deploy({"db/a": "new", "db/c": "new"}, ["db"])
    host.deploy({}, ["db"])
    assert host.files == {"db/a": "seed", "db/b": "seed"}


def test_data_is_not_reached_by_a_link(host: Host) -> None:
    write(host.folder, {"db/a": "real", "other": "->db"})
    host.deploy({"other/a": "trial"}, ["db"])
    assert (host.folder / "db/a").read_text() == "real"


def test_a_link_to_the_data_s_disk_stays(host: Host) -> None:
    write(host.root, {"disk/db/a": "real"})
    write(host.folder, {"var": "->../disk", "db": "->../disk/db"})
    assert host.deploy({"db": "a file", "var/db/a": "trial"}, ["db", "var/db"]) == ([], [], [])


@pytest.mark.parametrize("new", ["a file", "->elsewhere"])
def test_a_folder_around_data_is_not_replaced(host: Host, new: str) -> None:
    host.deploy({"var/db/a": "real"}, ["var/db"])
    with pytest.raises(ValueError, match="var is a folder"):
        host.deploy({"var": new}, ["var/db"])


def test_a_link_on_the_path_to_data_is_neither_replaced_nor_removed(host: Host) -> None:
    write(host.root, {"disk/db/a": "real"})
    host.deploy({"var": "->../disk"})
    with pytest.raises(ValueError, match="var is a folder"):
        host.deploy({"var": "->elsewhere"}, ["var/db"])
    assert host.deploy({}, ["var/db"]).removed == []


def test_a_mounted_file_is_updated_in_place_until_the_host_changes_it(host: Host) -> None:
    host.deploy({"acme.json": "1"}, ["acme.json"])
    with (host.folder / "acme.json").open() as in_container:
        host.deploy({"acme.json": "2"}, ["acme.json"])
        assert in_container.read() == "2"
    write(host.folder, {"acme.json": "certificates"})
    for _ in range(2):
        assert host.deploy({"acme.json": "3"}, ["acme.json"]).kept == ["acme.json"]
    host.deploy({}, ["acme.json"])
    assert host.files == {"acme.json": "certificates"}


def test_only_untouched_copies_are_removed(host: Host) -> None:
    host.deploy({"old/a": "1", "mixed/a": "1", "edited": "1", ".env": "A=b"})
    write(host.folder, {"edited": "2", "mixed/own": "2"})
    assert host.deploy({}).removed == ["old/a", "old", "mixed/a"]
    assert host.files == {"edited": "2", "mixed/own": "2", ".env": "A=b"}


def test_a_file_and_a_folder_replace_each_other(host: Host) -> None:
    host.deploy({"a": "1", "b/c": "1"})
    host.deploy({"a/c": "2", "b": "2"})
    assert host.files == {"a/c": "2", "b": "2"}


def project(folder: Path, **more: Any) -> dict[str, Any]:
    return {"folder": str(folder), "env_file": "", "exclude": []} | more


def test_the_laptop_sends_neither_data_nor_excluded_nor_generated_files(tmp_path: Path) -> None:
    names = (
        "app/cache/a",
        "app/node_modules/a",
        "cache/a",
        "db/a",
        ".git/HEAD",
        "compose.plait.yaml",
        ".env",
    )
    links = {"docker-compose.override.yaml": "->compose.plait.yaml"}
    folder = write(tmp_path / "shop", dict.fromkeys(names, "trial") | links)
    write(tmp_path, {"live.env": "live"})
    settings = project(folder, exclude=["node_modules/", "/cache"], env_file=str(tmp_path / "live.env"))
    laptop.pack(laptop.project_files(settings, ["db"]), tmp_path / "sent")
    with tarfile.open(tmp_path / "sent") as sent:
        assert sent.getnames() == [".env", "app", "app/cache", "app/cache/a"]
        assert sent.extractfile(".env").read() == b"live"


@pytest.mark.parametrize(
    ("name", "text", "is_new"),
    [
        ("conf.d/site.conf", "upstream app { server app.plait.internal:8000; }", True),
        ("conf.d/site.conf", "set $api api.plait.internal;", True),
        ("conf.d/more.conf.template", "proxy_pass http://search/;", True),
        ("conf.d/haproxy.cfg", "server one search:9200 check", True),
        ("conf.d/site.conf", "upstream app { server app:8001; } # search", False),
        ("conf.d/site.conf", "proxy_pass http://local:80; return 301 https://search.example.com;", False),
        ("conf.d/worker.py", "get('http://search/')", False),
        ("unmounted.conf", "proxy_pass http://search/;", False),
    ],
)
def test_a_proxy_s_new_upstream_is_seen_before_the_copy(
    tmp_path: Path, name: str, text: str, is_new: bool
) -> None:
    folder = write(tmp_path / "host", {"conf.d/site.conf": "upstream app { server app:8000; }"})
    sent = laptop.settings_among(laptop.project_files(project(write(tmp_path / "laptop", {name: text}))))
    stage = write(tmp_path / "stage", {name: path.read_text() for name, path in sent.items()})
    assert project_folder.has_new_upstream(stage, folder, [f"{folder}/conf.d"], {"app", "search"}) is is_new


def test_the_check_gets_only_the_files_that_compose_may_read(tmp_path: Path) -> None:
    write(tmp_path, {"compose.yaml": "env_file: etc/app.conf", "etc/app.conf": "", "db/1259": "", ".env": ""})
    settings = laptop.settings_among(laptop.project_files(project(tmp_path)))
    assert list(settings) == [".env", "compose.yaml", "etc/app.conf"]


@pytest.mark.parametrize("name", ["db", "app.sqlite"])
def test_a_host_gets_the_laptop_s_data_only_by_a_declaration(tmp_path: Path, name: str) -> None:
    write(tmp_path, {"db/a": "", "app.sqlite": "\0", "nginx.conf": "text"})
    files = laptop.project_files(project(tmp_path))
    assert laptop.data_to_leave_out(files, {name: True, "nginx.conf": False, "logs": False}, [name]) == [name]
    assert laptop.data_to_leave_out(files, {name: False}, [f"./{name}"]) == []
    with pytest.raises(ValueError, match=f"'{name}' is data"):
        laptop.data_to_leave_out(files, {name: False}, [])


def test_a_host_gets_the_one_package_of_its_architecture(tmp_path: Path) -> None:
    write(tmp_path, dict.fromkeys(("plait_1~2_arm64.deb", "plait_1_amd64.deb", "plait_2_amd64.deb"), ""))
    assert laptop.find_package(str(tmp_path), "arm64") == (tmp_path / "plait_1~2_arm64.deb", "1~2")
    with pytest.raises(ValueError, match="has 2 packages"):
        laptop.find_package(str(tmp_path), "amd64")
    with pytest.raises(ValueError, match=r"is or has no plait_\*_arm64.deb"):
        laptop.find_package(str(tmp_path / "plait_1_amd64.deb"), "arm64")


def test_an_env_file_that_no_deployment_has_left_is_not_replaced(host: Host) -> None:
    def check(text: str) -> None:
        project_folder.check_env(write(host.root / "stage", {".env": text}), host.folder, host.record)

    write(host.folder, {".env": "\n COMPOSE_FILE=compose.yaml:compose.plait.yaml\n"})
    check("A=trial")
    write(host.folder, {".env": "A=real\n"})
    check("A=real")
    with pytest.raises(ValueError, match="differs from yours"):
        check("A=trial")
    host.deploy({".env": "A=real"})
    check("A=next")
    write(host.folder, {".env": "A=edited"})
    with pytest.raises(ValueError, match="differs from yours"):
        check("A=next")


@pytest.mark.parametrize("mounted", ["outside", "chain", "up/common.conf"])
def test_a_mounted_link_needs_its_target_on_the_host(host: Host, mounted: str) -> None:
    links = {
        "outside": "->../common.conf",
        "chain": "->outside",
        "up": "->..",
        "inside": "->a",
        "idle": "->b",
    }
    new = project_folder.digests(write(host.root / "laptop/shop", links))
    paths = [str(host.folder / name) for name in (mounted, "inside")]
    with pytest.raises(ValueError, match=r"would lack its target '/.*/common\.conf'"):
        laptop.check_links(["a"], project_folder.lacking_targets(host.folder, new, paths))
    write(host.root, {"common.conf": ""})
    laptop.check_links(["a"], project_folder.lacking_targets(host.folder, new, paths))


def test_only_the_owner_reads_the_env_files_that_no_container_needs(tmp_path: Path) -> None:
    private, needed = [".env", ".env.production", "live", "staging.env"], ["app/.env.local", "a.env", "b.env"]
    names = [*private, *needed, ".env.example", "env.py"]
    for name in names:
        (write(tmp_path, {name: ""}) / name).chmod(0o644)
    config = {
        "services": {"app": {"secrets": [{"source": "b"}]}},
        "secrets": {"b": {"file": "/srv/shop/b.env"}},
    }
    mounted = project_folder.paths_of(config, [mount("/srv/shop/a.env", "read-only")], ["app"])
    source = laptop.env_files_name(project(tmp_path, env_file=str(tmp_path / "live")))
    readable = project_folder.protect_env_files(
        tmp_path, Path("/srv/shop"), source, mounted, ["/srv/shop/app"]
    )
    assert sorted(readable) == sorted(needed)
    assert [name for name in names if (tmp_path / name).stat().st_mode & 0o777 == 0o600] == private
