# shellcheck shell=bash
# The guide to the direct transport, word for word. The provider's capture is the judge.

guide=docs/how-to/direct.md

all_trials() {
    the_hosts_are_prepared
    walk $guide '^## (Create|Verify|Add)'
    copy_script h4
    walk $guide '^### Plug'
    the_wire_carried_plain_pings
    walk $guide '^## Undo it'
    on h1 <<<'ip netns exec red-1 ping -c 3 -w 20 10.0.0.14; plait status --wait 60'
    on h4 <<<'sh /etc/openvswitch/plait/leave.sh; [ "$(ovs-vsctl list-br) $(ovs-vsctl list-ports br-ex)" = "br-ex eth1" ]'
}

the_hosts_are_prepared() {
    local edit=
    on_wire nft flush chain bridge provider from_hosts
    offer_installer
    walk $guide '^## Put'
    [ -n "$OWN_VALUES" ] || edit='s/datapath_type=netdev//'
    move_nics_to_bridges "$hosts" "$edit"
}

the_wire_carried_plain_pings() {
    local pings='icmp[icmptype] == icmp-echo and src net 192.0.2.64/27'
    [ "$(tcpdump -nr "$place/capture" "$pings" 2>/dev/null | grep -o '[0-9.]* > [0-9.]*' | sort -u | wc -l)" = 3 ] ||
        fail "the capture lacks a pair of underlay addresses for each of the three pairs of endpoints"
}
