"""OpenStack's drivers change no package of Neutron or Octavia, and check them when they load."""

import re
import subprocess
import sys
import tomllib
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path

import pytest

from plait.runtime.host_packages import LIBRARIES, Needed, check_packages

ROOT = Path(__file__).parents[3]


def check(**installed: str) -> None:
    def version_of(name: str) -> str:
        if installed.get(name) == "":
            raise PackageNotFoundError(name)
        return installed.get(name) or version(name)

    check_packages("driver", Needed("neutron", "26", 29), version_of=version_of)


@pytest.mark.parametrize("release", ["26.0.0.0rc1", "29.1.0.dev204", "0.0.1.dev1", "30.0.0"])
def test_a_driver_loads_and_warns_only_of_a_newer_release(release: str, caplog) -> None:
    check(neutron=release, protobuf="4.21.12", grpcio="1.51.1")
    assert bool(caplog.records) == (release == "30.0.0")


@pytest.mark.parametrize(
    ("installed", "text"),
    [
        ({"neutron": "25.2.1"}, "needs neutron 26 or newer, but 25.2.1 is installed"),
        ({"grpcio": "1.9.0"}, "needs grpcio 1.51 or newer, but 1.9.0 is installed"),
        ({"msgspec": ""}, "needs msgspec 0.19 or newer, which is missing"),
    ],
)
def test_a_driver_names_a_package_that_is_missing_or_too_old(installed: dict[str, str], text: str) -> None:
    with pytest.raises(ImportError, match=text):
        check(**{"neutron": "27.0.4"} | installed)


@pytest.mark.parametrize("folder", ["openstack", "openstack/plait-octavia"])
def test_the_guide_and_devstack_install_only_missing_libraries(folder: str) -> None:
    assert tomllib.loads((ROOT / folder / "pyproject.toml").read_text())["project"]["dependencies"] == [
        "plait"
    ]
    libraries = " ".join(library.name for library in LIBRARIES)
    commands = f"pip install --no-deps . ./{folder}\npip install {libraries}\n"
    assert commands in (ROOT / "docs/how-to/openstack.md").read_text()
    assert f"pip_install {libraries}\n" in (ROOT / "devstack/plugin.sh").read_text()


@pytest.mark.ci
def test_the_drivers_import_no_further_library_through_plait() -> None:
    sources = "".join(file.read_text() for file in ROOT.glob("openstack/**/src/**/*.py"))
    modules = {*re.findall(r"^from (plait\.\S+) import", sources, re.M), "plait.store.etcd.compaction"}
    required = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    others = {line.partition(">")[0] for line in required} - {library.name for library in LIBRARIES}
    hidden = dict.fromkeys((*others, "dns", "yaml"))
    script = f"import sys; sys.modules.update({hidden}); import plait.store.etcd.driver, {', '.join(modules)}"
    subprocess.run([sys.executable, "-c", script], check=True)
