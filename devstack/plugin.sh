#!/usr/bin/env bash
# Runs devstack's Neutron, and its Octavia if that is enabled, on Plait: see docs/how-to/deploy-openstack.md.

function install_plait {
    install_package iproute2 ethtool nftables openvswitch-switch
    pip_install "$PLAIT_DIR"
    if is_service_enabled q-svc neutron-api; then
        pip_install "$PLAIT_DIR/openstack"
    fi
    if is_service_enabled o-api; then
        pip_install "$PLAIT_DIR/openstack/plait-octavia"
    fi
}

# All nodes have SERVICE_PASSWORD. Its digest needs no escaping in a URL.
function plait_store_password {
    printf 'plait %s' "${SERVICE_PASSWORD:?set it in local.conf, to the same value on all nodes}" | sha256sum | cut -c-32
}

function plait_etcdctl {
    "$ETCD_BIN_DIR/etcdctl" --endpoints "http://$SERVICE_HOST:$PLAIT_ETCD_PORT" --dial-timeout 60s --command-timeout 60s "$@"
}

# Guests reach the controller, and devstack's own etcd admits every client. Plait's needs a password.
function start_plait_store {
    local clients=http://$SERVICE_HOST:$PLAIT_ETCD_PORT peers=http://127.0.0.1:$((PLAIT_ETCD_PORT + 1)) password
    password=$(plait_store_password)
    local command="$ETCD_BIN_DIR/etcd --data-dir $DATA_DIR/plait-etcd --listen-peer-urls $peers"
    run_process plait-etcd "$command --listen-client-urls $clients --advertise-client-urls $clients" root root
    plait_etcdctl user add "root:$password"
    plait_etcdctl auth enable
}

function configure_plait {
    local store
    store=${PLAIT_STORE_URL:-etcd://root:$(plait_store_password)@$SERVICE_HOST:$PLAIT_ETCD_PORT}
    if is_service_enabled q-svc neutron-api; then
        iniset "$NEUTRON_CONF" DEFAULT dhcp_agent_notification false
        iniset "/$Q_PLUGIN_CONF_FILE" plait store "$store"
    fi
    if is_service_enabled o-api; then
        iniset "$OCTAVIA_CONF" api_settings enabled_provider_drivers plait:Plait
        iniset "$OCTAVIA_CONF" api_settings default_provider_driver plait
        iniset "$OCTAVIA_CONF" driver_agent enabled_provider_agents plait
        iniset "$OCTAVIA_CONF" plait store "$store"
    fi
    sudo install -D -m 600 /dev/stdin /etc/plait/plait.toml <<END
host = "$(hostname)"
store = "$store"
state_dir = "$DATA_DIR/plait"
underlay_address = "$HOST_IP"
bridge_mappings = ["$PUBLIC_PHYSICAL_NETWORK:$PUBLIC_BRIDGE"]
metadata_proxy = "http://$SERVICE_HOST:${METADATA_SERVICE_PORT:-8775}"
metadata_proxy_secret = "$PLAIT_METADATA_SECRET"
END
}

function start_plait {
    sudo ovs-vsctl --may-exist add-br "$PUBLIC_BRIDGE"
    sudo ip link set "$PUBLIC_BRIDGE" up
    run_process plait-agent "$(get_python_exec_prefix)/plait agent" root root
}

# The controller is the gateway of devstack's public network.
function route_public_network {
    local gateway
    gateway=$(openstack --os-cloud devstack-admin subnet show "$PUBLIC_SUBNET_NAME" -f value -c gateway_ip)
    sudo ip address replace "$gateway/${FLOATING_RANGE#*/}" dev "$PUBLIC_BRIDGE"
}

case "$1 ${2-}" in
"stack install") install_plait ;;
"stack post-config")
    if is_service_enabled plait-etcd; then
        start_plait_store
    fi
    configure_plait
    start_plait
    ;;
"stack extra")
    if is_service_enabled q-svc neutron-api && [[ $NEUTRON_CREATE_INITIAL_NETWORKS == True ]]; then
        route_public_network
    fi
    ;;
unstack*)
    stop_process plait-agent
    stop_process plait-etcd
    # The next run has an empty store, which an agent with this state would refuse.
    sudo rm -rf "${DATA_DIR:?}/plait" "$DATA_DIR/plait-etcd"
    ;;
clean*) sudo rm -f /etc/plait/plait.toml ;;
esac
