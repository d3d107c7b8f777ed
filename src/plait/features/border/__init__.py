"""The cluster's border: BGP EVPN and plain VXLAN to racks and other clusters (docs/design/border.md).

    plait bgp add --intent.py--> store --> view --> daemon.py runs GoBGP, and port.py keeps the tunnel port
                                                                             --> tunnel_device.py
    own endpoints --exports.py--> routes --session.py--> GoBGP --> neighbours
    neighbours --> GoBGP --session.py--> routes --imports.py--> view --> flows.py, service_flows.py
                                                                     --> reports.py --> store

`agent.py` joins these. Routes and GoBGP's API are those of the reach plane `evpn` (`reach/evpn`).
`rejected.py` finds the routes that GoBGP rejects, and `probes.py` the tunnels that carry no packets.
`routing_daemons.py` decides whether GoBGP may listen.
`states.py` has the notices of `plait status` that concern no single host.
"""
