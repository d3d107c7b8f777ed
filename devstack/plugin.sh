#!/usr/bin/env bash
# Runs devstack's Neutron, and its Octavia if that is enabled, on Plait: see docs/how-to/openstack.md.

# The agent has an environment of its own, so that its libraries replace none of OpenStack's.
function install_plait {
    install_package iproute2 iptables ethtool libbpf1 nftables openvswitch-switch
    if [[ $OFFLINE != True ]]; then
        python3 -m venv "$PLAIT_VENV"
        "$PLAIT_VENV/bin/pip" install "$PLAIT_DIR"
    fi
    if is_service_enabled q-svc neutron-api; then
        install_plait_driver plait-neutron "$PLAIT_DIR/openstack"
    fi
    if is_service_enabled o-api; then
        install_plait_driver plait-octavia "$PLAIT_DIR/openstack/plait-octavia"
    fi
    sudo ln -sf "$PLAIT_VENV/bin/plait" /usr/local/bin
}

function install_plait_driver { # $1: its command, $2: its folder
    pip_install --no-deps "$PLAIT_DIR" "$2"
    pip_install click grpcio msgspec protobuf structlog
    if [[ $GLOBAL_VENV == True ]]; then
        sudo ln -sf "$DEVSTACK_VENV/bin/$1" /usr/local/bin
    fi
}

# A bridge without a NIC leads somewhere only on the controller, which is the public network's gateway.
function plait_has_uplink {
    [[ -n $PUBLIC_INTERFACE ]] || is_service_enabled q-svc neutron-api
}

# All nodes have SERVICE_PASSWORD. Its digest needs no escaping in a URL.
function plait_store_password {
    printf 'plait %s' "${SERVICE_PASSWORD:?set it in local.conf, to the same value on all nodes}" | sha256sum | cut -c-32
}

function plait_etcdctl {
    "$ETCD_BIN_DIR/etcdctl" --endpoints "http://$SERVICE_HOST:$PLAIT_ETCD_PORT" --dial-timeout 60s --command-timeout 60s "$@"
}

# Devstack's units start once, and may do so before the host has its address. The agent also relies on a restart after a failure.
function run_plait_process { # $1: its service, $2: its command
    local unit=$SYSTEMD_DIR/devstack@$1.service
    iniset -sudo "$unit" Service Restart always
    iniset -sudo "$unit" Service RestartSec 3
    run_process "$1" "$2" root root
}

# Guests reach the controller, and devstack's own etcd admits every client. Plait's needs a password.
function start_plait_store {
    local clients=http://$SERVICE_HOST:$PLAIT_ETCD_PORT peers=http://127.0.0.1:$((PLAIT_ETCD_PORT + 1)) password
    password=$(plait_store_password)
    local command="$ETCD_BIN_DIR/etcd --data-dir $DATA_DIR/plait-etcd --listen-peer-urls $peers"
    run_plait_process plait-etcd "$command --listen-client-urls $clients --advertise-client-urls $clients"
    plait_etcdctl user add "root:$password"
    plait_etcdctl auth enable
}

function configure_plait {
    local store mapping=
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
    if plait_has_uplink; then
        mapping=\"$PUBLIC_PHYSICAL_NETWORK:$PUBLIC_BRIDGE\"
    fi
    sudo install -D -m 600 -o "$STACK_USER" /dev/stdin /etc/plait/plait.toml <<END
host = "$(hostname)"
store = "$store"
state_dir = "$DATA_DIR/plait"
underlay_address = "$HOST_IP"
bridge_mappings = [$mapping]
metadata_proxy = "http://$SERVICE_HOST:${METADATA_SERVICE_PORT:-8775}"
metadata_proxy_secret = "$PLAIT_METADATA_SECRET"
END
}

function create_plait_uplink {
    local datapath=system
    [[ -d /sys/module/openvswitch ]] || datapath=netdev
    sudo ovs-vsctl --may-exist add-br "$PUBLIC_BRIDGE" -- set bridge "$PUBLIC_BRIDGE" datapath_type=$datapath
    sudo ip link set "$PUBLIC_BRIDGE" up
    if [[ -n $PUBLIC_INTERFACE ]]; then
        # It adds the NIC to the bridge, and moves its address there.
        _configure_public_network_connectivity
        sudo ip link set "$PUBLIC_INTERFACE" up
    fi
}

function start_plait {
    start_service openvswitch-switch
    if plait_has_uplink; then
        create_plait_uplink
    fi
    run_plait_process plait-agent "$PLAIT_VENV/bin/plait agent"
}

# The controller is the gateway of the public network. Devstack sets that up only for OVN and for Neutron's L3 agent.
function route_public_network {
    local gateway router
    if [[ $IP_VERSION == 4* && $Q_ASSIGN_GATEWAY_TO_PUBLIC_BRIDGE == True ]]; then
        gateway=$(openstack --os-cloud devstack-admin subnet show "$PUBLIC_SUBNET_NAME" -f value -c gateway_ip)
        sudo ip address replace "$gateway/${FLOATING_RANGE#*/}" dev "$PUBLIC_BRIDGE"
    fi
    if [[ $IP_VERSION == *6 ]]; then
        sudo ip address replace "$IPV6_PUBLIC_NETWORK_GATEWAY/${IPV6_PUBLIC_RANGE#*/}" dev "$PUBLIC_BRIDGE"
        router=$(openstack --os-cloud devstack-admin router show "$ROUTER_ID" -f json -c external_gateway_info |
            sed -n 's/.*"ip_address": "\([^"]*:[^"]*\)".*/\1/p')
        sudo ip route replace "$FIXED_RANGE_V6" via "$router" dev "$PUBLIC_BRIDGE"
        sudo ip route replace "$SUBNETPOOL_PREFIX_V6" via "$router" dev "$PUBLIC_BRIDGE"
    fi
}

function plait_masquerade { # $1: an operation of iptables, $2: more words; print its command for each default route
    local device
    [[ -z $PUBLIC_INTERFACE ]] || return 0
    for device in $default_v4_route_devs; do
        echo "iptables -w -t nat $1 POSTROUTING -o $device -s $FLOATING_RANGE -j MASQUERADE${2:+ $2}"
    done
}

# Print the commands that give the public bridge its present addresses and routes, and let the controller forward.
function plait_uplink_commands {
    local device version
    echo "ip link set $PUBLIC_BRIDGE up"
    if [[ -n $PUBLIC_INTERFACE ]]; then
        echo "ip link set $PUBLIC_INTERFACE up"
        echo "ip address flush dev $PUBLIC_INTERFACE scope global"
    fi
    ip -o address show dev "$PUBLIC_BRIDGE" scope global permanent | awk '{ print "ip address replace", $4, "dev", $2 }'
    for version in -4 -6; do
        ip $version route show dev "$PUBLIC_BRIDGE" |
            sed -nE "/ proto ra /d; s/ (linkdown|src [^ ]+)//g; s/.* via .*/ip $version route replace & dev $PUBLIC_BRIDGE/p"
    done
    is_service_enabled q-svc neutron-api || return 0
    plait_masquerade -D '2>/dev/null || true'
    plait_masquerade -A
    echo "sysctl -w net.ipv4.ip_forward=1"
    if [[ $IP_VERSION == *6 ]]; then
        # A host that forwards would otherwise ignore router advertisements, and lose its default route.
        for device in $default_v6_route_devs; do
            echo "sysctl -w net/ipv6/conf/$device/accept_ra=2"
        done
        echo "sysctl -w net.ipv6.conf.all.forwarding=1"
    fi
}

# Open vSwitch keeps the bridge through a reboot, but not its addresses. This unit restores them whenever the switch starts.
function keep_plait_uplink {
    plait_uplink_commands | sudo install -D -m 644 /dev/stdin /etc/plait/devstack-uplink.sh
    sudo install -m 644 /dev/stdin "$SYSTEMD_DIR/devstack@plait-uplink.service" <<END
[Unit]
Description=Addresses and routes of $PUBLIC_BRIDGE
Wants=network-online.target
After=network-online.target openvswitch-switch.service
PartOf=openvswitch-switch.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -e /etc/plait/devstack-uplink.sh

[Install]
WantedBy=multi-user.target openvswitch-switch.service
END
    $SYSTEMCTL daemon-reload
    $SYSTEMCTL enable --now devstack@plait-uplink.service
}

function stop_plait {
    stop_process plait-uplink
    stop_process plait-agent
    stop_process plait-etcd
    # The next run has an empty store, which an agent with these flows and this state would refuse.
    sudo "$PLAIT_VENV/bin/plait" cluster uninstall
    sudo rm -rf "${DATA_DIR:?}/plait" "$DATA_DIR/plait-etcd"
    if plait_has_uplink && [[ -z $PUBLIC_INTERFACE ]]; then
        sudo ovs-vsctl --if-exists del-br "$PUBLIC_BRIDGE"
        plait_masquerade -D '2>/dev/null || true' | sudo sh
    fi
}

case "$1 ${2-}" in
"stack install") install_plait ;;
"stack post-config")
    # Each stack.sh empties Neutron's database, also without unstack.sh or after a failure.
    if [[ -d $DATA_DIR/plait || -d $DATA_DIR/plait-etcd ]]; then
        stop_plait
    fi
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
    if plait_has_uplink; then
        keep_plait_uplink
    fi
    ;;
"stack test-config") "$PLAIT_VENV/bin/plait" status --wait "$SERVICE_TIMEOUT" ;;
unstack*) stop_plait ;;
clean*) sudo rm -rf /etc/plait/{plait.toml,devstack-uplink.sh} /usr/local/bin/plait{,-neutron,-octavia} "$PLAIT_VENV" ;;
esac
