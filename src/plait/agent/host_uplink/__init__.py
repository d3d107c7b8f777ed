"""This host's end of the host uplink (`model/host_uplink.py`, `net/host_uplink`).

desired  the view --> what the host is to have
ports    published ports --> the process that holds them
uplink   the task that gives the kernel all this, and follows the view and other programs' changes
"""
