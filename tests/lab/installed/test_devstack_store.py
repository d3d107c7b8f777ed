"""The store and the options of devstack's plugin, with a real etcd and without devstack."""

from tests.lab.installed.conftest import ROOT, Machine

# The functions of devstack that this part of the plugin calls.
CONTROLLER = f"""
SERVICE_HOST=127.0.0.1 HOST_IP=127.0.0.1 SERVICE_PASSWORD='a b@c/#' DATA_DIR=/run STACK_USER=root
ETCD_BIN_DIR=$(dirname "$(command -v etcd)") PUBLIC_PHYSICAL_NETWORK=public PUBLIC_BRIDGE=br-ex
enabled=" neutron-api "
enable_service() {{ enabled+="$* "; }}
is_service_enabled() {{ [[ $enabled = *" ${{@: -1}} "* ]]; }}
run_process() {{ if [[ $1 = plait-etcd ]]; then $2 &>/run/etcd.log </dev/null & fi; }}
sudo() {{ [[ $1 != install ]] || "$@"; }}
disable_service() {{ :; }}; iniset() {{ :; }}; start_service() {{ :; }}
_configure_public_network_connectivity() {{ :; }}
. {ROOT}/devstack/settings
. {ROOT}/devstack/plugin.sh stack post-config
"""


def test_the_store_admits_the_agent_and_no_client_without_the_password(machine: Machine) -> None:
    machine.shell(CONTROLLER)
    machine.shell("plait network create web")
    assert '["public:br-ex"]' in machine.shell("cat /etc/plait/plait.toml")
    for request in (("put", "/plait/x", "1"), ("get", "/plait/x"), ("auth", "disable")):
        refused = machine.run("etcdctl", "--endpoints", "127.0.0.1:7954", *request)
        assert refused.returncode != 0
        assert "user name" in refused.stderr


def test_a_compute_node_maps_the_public_bridge_only_with_a_nic_for_it(machine: Machine) -> None:
    for nic, mappings in (("", "[]"), ("eth2", '["public:br-ex"]')):
        machine.shell(f"PUBLIC_INTERFACE={nic}{CONTROLLER.replace('neutron-api', 'n-cpu')}")
        assert f"bridge_mappings = {mappings}" in machine.shell("cat /etc/plait/plait.toml")
