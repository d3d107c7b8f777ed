"""On-demand lookup (`reach = "ask"`): the host reads and watches only the endpoints that it talks to.

waiting.py    a packet waits (flows.py) ----+                  +--> lookups.py    which ports may have it?
features/dns  the resolver asks ------------+--> inquiries.py -+
networks.py   needed without any packet ----+                  +--> `Locations`   where they live --> the view
agent.py      the switch has flows for it --+

expiry.py removes unused endpoints

The records `OnDemandNetwork` and `Question` are in `model/`, because the view and the reach feed read them.
"""
