"""Open vSwitch of this host, kept as the view wants it.

access.py     the connections to it
flows.py      OpenFlow: flows, groups and meters; packets that the switch hands over go to `punts/`
database.py   OVSDB: the bridge, tunnels and the devices of ports
datapath.py   the cache, sockets and upcalls of its datapaths
conntrack.py, stale_connections.py, open_connections.py
              connections that the connection tracker has to forget, or to learn
"""
