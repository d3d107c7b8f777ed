"""Octavia on Plait: each load balancer is a service, and each member a backend by address.

    an API request ─▶ driver.py refuses it, or Octavia commits it as PENDING
    Octavia's database ─▶ balancer.py ─▶ wanted.py ─▶ settle.py ─▶ Plait's store ─▶ agents
            ▲                                             │
            └── statuses.py ◀── health of backends ◀──────┘

Rule 1: Octavia's database is the truth. The API writes nothing to Plait; one elected provider agent
(`agent.py`) reads a whole load balancer, and makes its service equal. So a crash loses nothing.
Rule 2: Octavia keeps a PENDING load balancer locked until the agent reports its status. The agent reports a
provisioning status only while it has read the load balancer as PENDING, so it never ends a newer request.
Rule 3: `plait status` shows every load balancer that stays different, and every part that is left out.

A service's name is its load balancer's id, in the project of plait-neutron, which writes its network. This is
a package of its own, because Octavia's environment need not have Neutron.
"""

from plait.runtime.host_packages import Needed, check_packages

check_packages("plait-octavia", Needed("octavia", "19", newest=19))
