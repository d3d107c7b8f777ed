"""`plait forward`: a local TCP port whose connections end at a port or service on any host.

    program --TCP--> plait forward --WebSocket--> plait api <--TCP, in the mesh-- agent --TCP--> endpoint

On a host without PLAIT_SERVER, the command itself takes the place of `plait api`.

the command:  operations.py  its arguments (spec.py) and its output
              local_port.py  the sockets that listen, and a relay for each connection
              client.py      the WebSocket to the API
the API:      api.py         roles, limits, and the audit log
              target.py      a name as a port and its host
              callback.py    the request in the store (records.py), and the agent's connection
each host:    answering.py   follows the requests, and connects to their callers
              agent.py       connects to the endpoint as health checks do
              flows.py       the path of the endpoint's replies (view.py)
all three:    relay.py       the messages between them, with half-close, resets and back-pressure
"""
