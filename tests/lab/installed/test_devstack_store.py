"""Devstack's plugin without devstack: its store, with a real etcd, its options, and its public bridge."""

from tests.lab.installed.conftest import ROOT, Machine

# The functions of devstack that this part of the plugin calls.
CONTROLLER = f"""
SERVICE_HOST=127.0.0.1 HOST_IP=127.0.0.1 SERVICE_PASSWORD='a b@c/#' DATA_DIR=/run STACK_USER=root
PLAIT_VENV=$PWD/.venv SYSTEMD_DIR=/run SYSTEMCTL=: IP_VERSION=4+6 FLOATING_RANGE=172.24.4.0/24
ETCD_BIN_DIR=$(dirname "$(command -v etcd)") PUBLIC_PHYSICAL_NETWORK=public PUBLIC_BRIDGE=br-ex
enabled=" neutron-api "
enable_service() {{ enabled+="$* "; }}
is_service_enabled() {{ [[ $enabled = *" ${{@: -1}} "* ]]; }}
run_process() {{ [[ $1 != plait-etcd ]] || {{ $2 &>/run/etcd.log </dev/null & echo $! >/run/$1.pid; }}; }}
stop_process() {{ ! test -e /run/$1.pid || {{ kill $(</run/$1.pid); wait $(</run/$1.pid) || true; }}; }}
sudo() {{ [[ $1 != install && $1 != rm ]] || "$@"; }}
disable_service() {{ :; }}; iniset() {{ :; }}; start_service() {{ :; }}
_configure_public_network_connectivity() {{ :; }}
. {ROOT}/devstack/settings
. {ROOT}/devstack/plugin.sh stack post-config
"""
RESTORE = "sh -e /etc/plait/devstack-uplink.sh >/dev/null"


def test_the_store_admits_the_agent_and_no_client_without_the_password(machine: Machine) -> None:
    machine.shell(CONTROLLER)
    machine.shell("plait network create web")
    assert '["public:br-ex"]' in machine.shell("cat /etc/plait/plait.toml")
    for request in (("put", "/plait/x", "1"), ("get", "/plait/x"), ("auth", "disable")):
        refused = machine.run("etcdctl", "--endpoints", "127.0.0.1:7954", *request)
        assert refused.returncode != 0
        assert "user name" in refused.stderr


def test_a_second_stack_starts_with_an_empty_store_also_with_another_password(machine: Machine) -> None:
    machine.shell(f"{CONTROLLER}plait network create web\n{CONTROLLER.replace('a b@c/#', 'other')}")
    assert "web" not in machine.shell("plait network list")


def test_the_public_bridge_gets_its_addresses_routes_and_masquerading_back(machine: Machine) -> None:
    create = "ip link add br-ex up type veth peer name other; ip link set other up"
    state = """
        ip -br address show br-ex scope global; ip route; ip -6 route show proto boot
        iptables -t nat -S POSTROUTING; sysctl net.ipv4.ip_forward net.ipv6.conf.all.forwarding"""
    machine.shell(f"""{create}
        ip address add 172.24.4.1/24 dev br-ex; ip address add 2001:db8::2/64 dev br-ex
        ip route add fd00::/56 via 2001:db8::1
        default_v4_route_devs=eth0{CONTROLLER.replace("post-config", "extra")}{RESTORE}""")
    before = machine.shell(state)
    for part in ("172.24.4.1/24", "2001:db8::2/64", "fd00::/56 via 2001:db8::1", "-o eth0 -j MASQUERADE"):
        assert before.count(part) == 1
    assert machine.shell(f"{RESTORE}; {state}") == before
    assert machine.shell(f"unshare --net sh -ec '{create}; {RESTORE}; {state}'") == before


def test_the_public_bridge_takes_its_nics_address_and_routes_again_after_a_boot(machine: Machine) -> None:
    create = "ip link add br-ex up type veth peer name eth2; ip link set eth2 up"
    state = "ip -4 -br address show br-ex; ip -4 -br address show eth2; ip route"
    machine.shell(f"""{create}
        ip address add 192.0.2.12/32 dev br-ex
        ip route add default via 198.51.100.1 dev br-ex metric 7 onlink
        PUBLIC_INTERFACE=eth2{CONTROLLER.replace("post-config", "extra").replace("neutron-api", "n-cpu")}""")
    boot = f"{create}; ip address add 192.0.2.12/32 dev eth2; {RESTORE}"
    assert machine.shell(f"unshare --net sh -ec '{boot}; {state}'") == machine.shell(state)


def test_a_compute_node_maps_the_public_bridge_only_with_a_nic_for_it(machine: Machine) -> None:
    for nic, mappings in (("", "[]"), ("eth2", '["public:br-ex"]')):
        machine.shell(f"PUBLIC_INTERFACE={nic}{CONTROLLER.replace('neutron-api', 'n-cpu')}")
        assert f"bridge_mappings = {mappings}" in machine.shell("cat /etc/plait/plait.toml")
