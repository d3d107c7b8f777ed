"""All knowledge of what earlier releases have stored. A repeated migration changes nothing.

When a record is decoded or compared, without a write to the store:
    engine_texts     0.4.0  Docker's errors in the journal of problems
    data_copies      0.3.0  a copy of data without its mounts
    recoveries       0.2.0  a recovery without an id
When the agent or the API starts, and meets the object:
    exemptions       0.5.0  running containers and published ports, which new defaults would close
    restrictions     0.5.0  restrictions that only a container's ports have
    virtual_ips      0.5.0  learned addresses that belong to another port
    api_certificate  0.4.0  the API's self-signed certificate
    applications     0.2.0  a moved project without an application
    forwarding       0.2.0  the guarded NICs in a device's alias
    declarations     0.1.0  the services of labels without a declaration
    ports            0.1.0  taps without an owner, and Docker's endpoints in host names
When a controller or a relay first serves a host without an agent:
    gateway_bridge   0.5.0  containers that have Docker's gateway bridge from 0.4.0, and its guard
    host_uplink      0.4.0  ports and published ports that are older than the host uplink
When the package is upgraded (`plait cluster update-units`), and at each renewal:
    etcd_unit        any    etcd's unit, and settings that admit any peer

The version is the last one that has stored it. See docs/design/store.md, "Data of earlier releases".
"""
