"""The package's scripts, with a `systemctl` that enables units for real and logs all other calls."""

import pytest
from tests.lab.installed.conftest import ROOT, Machine

from plait.cluster.etcd.etcd_versions import oldest_before

SYSTEMCTL = """#!/bin/sh
case $1 in
enable | disable | is-enabled) exec /usr/bin/systemctl --root=/ "$@" ;;
is-active) exit 3 ;;
esac
echo "$*" >>/run/systemctl.log
[ "$1" != restart ] || [ ! -e /run/fails ]
"""
SCRIPTS = ROOT / "packaging/deb"
UNPACK = f"mkdir -p /usr/lib/plait; cp {ROOT}/packaging/plait-*.* /usr/lib/systemd/system"
REMOVE = f"sh {SCRIPTS}/prerm remove; rm /usr/lib/systemd/system/plait-*; sh {SCRIPTS}/postrm remove"


@pytest.fixture
def host(machine: Machine) -> Machine:
    """A machine whose agent is enabled. Its `plait` does nothing."""
    machine.shell(f"mkdir -p /run/bin /run/systemd/system; ln -s /bin/true /run/bin/plait; {UNPACK}")
    machine.path("/run/bin/systemctl").write_text(SYSTEMCTL)
    machine.path("/run/bin/systemctl").chmod(0o755)
    machine.shell("systemctl enable plait-agent.service plait-renew.timer")
    return machine


def test_an_install_after_a_removal_starts_the_enabled_units_even_if_one_fails(host: Machine) -> None:
    host.shell(f"{REMOVE}; {UNPACK}; touch /run/fails; sh {SCRIPTS}/postinst configure 0.1.0")
    calls = host.path("/run/systemctl.log").read_text().splitlines()
    assert calls[0].startswith("stop plait-agent.service ")
    assert calls[-2:] == ["restart plait-agent.service", "restart plait-renew.timer"]


def test_a_purge_removes_links_state_and_plugins_and_names_what_stays(host: Machine) -> None:
    host.shell("""
        mkdir -p /opt/cni/bin /etc/cni/net.d /var/lib/plait-api /run/docker/plugins
        touch /opt/cni/bin/plait-cni /etc/default/plait-api /run/docker/plugins/plait.sock.lock
        echo '{"type": "plait-cni"}' >/etc/cni/net.d/10-web.conflist
    """)
    said = host.shell(f"{REMOVE}; sh {SCRIPTS}/postrm purge")
    assert host.shell("find /etc/systemd /opt/cni /var/lib /run/docker -maxdepth 3 -name 'plait*'") == ""
    assert "/etc/default/plait-api stays" in said
    assert "/etc/cni/net.d/10-web.conflist stays" in said


def test_needrestart_is_told_to_spare_the_switch_and_not_the_agent(machine: Machine) -> None:
    """needrestart evaluates the file after its own, and takes the first pattern that matches a unit."""
    spared = machine.shell(f"""perl -le '
        our %nrconf = (override_rc => {{qr(^docker) => 0}});
        do "{ROOT}/packaging/needrestart.conf"; die $@ if $@;
        my $rules = $nrconf{{override_rc}};
        for my $unit (@ARGV) {{ print $unit if grep {{ $unit =~ $_ && !$rules->{{$_}} }} keys %$rules }}
    ' {{docker,ovs-vswitchd,ovsdb-server,plait-agent}}.service""")
    assert spared.split() == ["docker.service", "ovs-vswitchd.service", "ovsdb-server.service"]


def test_dpkg_keeps_the_installed_etcd_if_the_step_to_the_new_one_is_forbidden(machine: Machine) -> None:
    def install(version: str, *, running: str) -> str:
        """Return the refusal, if any. `running` are the managers' versions; "" if one does not answer."""
        machine.shell(f"""
            cd /run/package
            printf '#!/bin/sh\\necho etcd Version: {version}\\n' >usr/lib/plait/etcd
            cp {SCRIPTS}/preinst DEBIAN
            sed -i 's/@ETCD@/{version}/; s/@OLDEST_ETCD@/{oldest_before(version)}/' DEBIAN/preinst
            chmod 755 DEBIAN/preinst usr/lib/plait/etcd; dpkg-deb -Znone --build . ../plait.deb
            printf '#!/bin/sh\\necho {running} | grep .\\n' >/run/bin/plait; chmod +x /run/bin/plait
        """)
        done = machine.run("dpkg", "--admindir=/run/dpkg", "--log=/dev/null", "--install", "/run/plait.deb")
        assert (version in machine.shell("/usr/lib/plait/etcd")) == (done.returncode == 0)
        return done.stderr

    machine.shell("""
        mkdir -p /run/{bin,dpkg} /run/package/{DEBIAN,usr/lib/plait} /etc/plait
        printf '%s\\n' 'Package: plait' 'Version: 1' 'Architecture: all' 'Maintainer: x' 'Description: x' \\
            >/run/package/DEBIAN/control
    """)
    assert install("3.7.0", running="") == install("3.5.30", running="") == ""  # This host is no manager.
    machine.shell("echo ETCD_DATA_DIR=/var/lib/plait-etcd/data >/etc/plait/etcd.env")
    assert "has 3.5.30: first upgrade all managers to a Plait with etcd 3.5.32" in install(
        "3.6.11", running=""
    )
    assert install("3.5.33", running="") == ""
    assert "a manager has 3.5.30" in install("3.6.11", running="3.5.33 3.5.30 3.5.33")
    assert "needs all managers" in install("3.6.11", running="")
    assert "etcd 3.6.11 or newer" in install("3.7.0", running="3.5.33")
    assert install("3.6.11", running="3.6.11 3.5.33 3.5.32") == ""
    assert "can't go back" in install("3.5.33", running="3.6.11")
