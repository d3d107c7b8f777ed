"""On-demand lookup (`reach = "ask"`): the host reads and watches only the endpoints that it talks to.

waiting.py   a packet waits (apps/ask.py) --+                  +--> lookups.py    which ports may have it?
features/dns the resolver asks -------------+--> inquiries.py -+
standing.py  needed without any packet -----+                  +--> locations.py  where they live --> the view
recall.py    the switch has flows for it ---+

hints.py     lets the receiver's host ask at the same time as the sender's
networks.py  the networks that use on-demand lookup
idle.py      expires unused endpoints
listing.py   writes the keys by which other hosts find addresses without a claim
wiring.py    joins the parts
"""
