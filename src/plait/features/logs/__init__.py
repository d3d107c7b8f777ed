"""`plait logs`: the logs of containers on any host, by the path of `plait forward`.

    plait logs, web UI <--HTTP events-- plait api <--TCP, in the mesh-- agent <--its socket-- Docker

On a host without PLAIT_SERVER, the command itself takes the place of `plait api`. No part keeps a log: each
reads only when it has passed on what it read before, so the reader sets the pace up to Docker.

the command:  operations.py  its arguments (query.py), and the source of its events (events.py)
              client.py      the request to the API
              printing.py    events as text that controls no terminal
the API:      api.py         roles, limits, and the audit log
              target.py      names as containers and their hosts
              reading.py     a channel for each container (records.py), and restarts of a service
              decoder.py     Docker's bytes as lines
each host:    agent.py       passes on Docker's bytes unread, if its option allows that (options.py)
"""
