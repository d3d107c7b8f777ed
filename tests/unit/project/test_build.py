"""A build knows its version and its commit."""

import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
from hatchling.builders.sdist import SdistBuilder
from hatchling.builders.wheel import WheelBuilder

from plait import __version__
from plait.net.processes import build

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize(
    "folder",
    ["", "kubernetes", "openstack", "openstack/plait-octavia", "stores/ramcloud", "stores/rethinkdb"],
)
def test_all_packages_have_one_version(folder):
    assert tomllib.loads((ROOT / folder / "pyproject.toml").read_text())["project"]["version"] == __version__


def commit_of_wheel(source, folder):
    (wheel,) = WheelBuilder(str(source)).build(directory=str(folder), versions=["standard"])
    shutil.unpack_archive(wheel, folder, "zip")
    return build.commit(folder / "plait")


@pytest.mark.ci
def test_a_checkout_its_wheel_and_its_sdist_have_the_commit(tmp_path):
    source = tmp_path / "source"
    shutil.copytree(ROOT / "packaging", source / "packaging", ignore=shutil.ignore_patterns("__pycache__"))
    (source / "src/plait").mkdir(parents=True)
    for name in ("pyproject.toml", "README.md", "LICENSE", "src/plait/__init__.py"):
        shutil.copy(ROOT / name, source / name)
    assert commit_of_wheel(source, tmp_path / "without-git") == ""

    script = "git init -q; git add .; git -c user.name=a -c user.email=a@example.org commit -qm a"
    commit = subprocess.check_output(["sh", "-ec", f"{script}; git rev-parse HEAD"], cwd=source, text=True)[
        :8
    ]
    assert build.commit(source / "src/plait") == commit
    assert commit_of_wheel(source, tmp_path / "clean") == commit

    (sdist,) = SdistBuilder(str(source)).build(directory=str(tmp_path))
    subprocess.run(["tar", "xf", sdist], cwd=tmp_path, check=True)
    assert commit_of_wheel(tmp_path / f"plait-{__version__}", tmp_path / "from-sdist") == commit

    (source / "README.md").write_text("changed")
    assert commit_of_wheel(source, tmp_path / "changed") == f"{commit}-dirty"
