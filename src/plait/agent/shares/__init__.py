"""Limits of each port's and project's connections and requests; see docs/design/port-limits.md.

budgets      keeps the budgets of frames as the view has the ports; the programs are in net/fastpath
guards       attaches these programs where a port has no fast path
connections  finds the ports that hold too much of the connection tracker
floods       finds the ports that fill a meter of packets for the agent, or the resolver
restraints   puts the last two into the view, from which `apps/restraints.py` makes flows

Ports within their shares have no flow or meter for it.
"""
