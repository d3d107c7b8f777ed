"""The fast path beside the kernel's datapath; see docs/design/fast-path.md and bpf/kernel.bpf.c.

agent.py        the part that follows the switch's devices and flows
programs.py     the programs on these devices, and those that an earlier agent has left
connections.py  busy connections: their admission, and their return to the connection tracker
reviews.py      the decision which connections pay for that
tunnels.py      the shortcut between the VXLAN device and WireGuard
"""
