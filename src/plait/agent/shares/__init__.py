"""Limits of each port's and project's connections and requests; see docs/design/port-limits.md.

budgets      keeps the ports' frame rate limits in step with the view; the programs are in net/fastpath
guards       attaches these programs where a port has no fast path
connections  finds the ports that hold too much of the connection tracker
floods       finds the ports that fill a meter of packets for the agent, or the resolver
restraints   puts the throttled ports into the view, from which `apps/restraints.py` makes flows

Ports within their limits have no flow or meter for this.
"""
