"""This host's end of the host uplink (`model/host_uplink.py`, `net/host_uplink`).

desired  the view --> what the host is to have
ports    published ports --> the process that holds them
kernel   what the host is to have --> its link, forwarding, nftables and firewalls
uplink   the task that joins these, and follows the view and other programs' changes
"""
