"""The plane "evpn": endpoints are announced by BGP (RFC 7432, 8365), spoken by a GoBGP daemon.

    endpoints --own_routes.py--> routes --codec.py, gobgp.py--> gobgpd --BGP--> other hosts and routers
    gobgpd --> routes --table.py, endpoint_events.py--> endpoints, and the hosts that they are on (vteps.py)
                      --table.py, routing.py--> prefixes that routers learn (RFC 9135, 9136)

`plane.py` joins the two, and `records.py` fits an endpoint's record into a route.
"""
