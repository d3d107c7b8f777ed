"""`plait lab demo`, which `make demo` runs, works to its end and fits two screens."""

import pytest
from tests.lab.conftest import lab_name
from tests.lab.installed.conftest import Machine


def test_every_claim_of_the_demo_holds(machine: Machine) -> None:
    done = machine.run("plait", "lab", "demo", "--name", lab_name())
    assert done.returncode == 0, f"{done.stdout}{done.stderr}"
    assert done.stdout.startswith("Real: agents, switches and packets. This is the full demo.\n")
    assert "All of it held: " in done.stdout
    assert "Left out" not in done.stdout
    assert done.stderr == ""
    # A terminal erases the lines of progress.
    assert done.stdout.count("\n") - done.stdout.count("\n  waiting .") <= 48, done.stdout


@pytest.mark.slow
def test_the_demo_warns_and_goes_on_without_etcd(machine: Machine) -> None:
    machine.shell("mount --bind /dev/null $(command -v etcd)")
    done = machine.run("plait", "lab", "demo", "--name", lab_name())
    assert done.returncode == 0, f"{done.stdout}{done.stderr}"
    assert "without encryption; etcd not found: apt-get install etcd-server" in done.stderr
    assert "Left out: etcd; encryption." in done.stdout


@pytest.mark.slow
def test_the_demo_gives_its_lab_the_name(machine: Machine) -> None:
    done = machine.run("plait", "lab", "demo", "--name", "no name")
    assert (done.returncode, done.stderr.count("\n")) == (1, 1), done.stderr
    assert "'no name'" in done.stderr
