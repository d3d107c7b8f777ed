"""The fast path: Open vSwitch decides, eBPF repeats.

fastpath.bpf.c  the programs beside the userspace datapath, and how they work
shares.bpf.h    their part that rate-limits an endpoint's frames, also without the fast path
kernel.bpf.c    the programs beside the kernel's datapath
ways.bpf.h      the maps, the parser and the rewriting of both
tunnel.bpf.c    the shortcut between the kernel's VXLAN device and WireGuard
*.bpf.o         the programs, compiled by scripts/fastpath
libbpf          loads programs, attaches them to devices, and reads and writes their maps
ways            the maps of both, as the agent uses them
programs        the programs of the userspace datapath, and their further maps
entries         entries of their maps, and a connection's SYN, rebuilt from them for the switch
guard           the maps with rate limits, and the programs for these alone, in either datapath
removals        notices of filters that another program has removed
veth            the pairs of devices between an endpoint's device and the switch, and the cutter

    container eth0 ==== device --from_endpoint--> fk... ==== fs... -- Open vSwitch
                          ^------------------to_endpoint------'

That switch reads its devices by packet sockets, which see a packet before any program does. So an endpoint's
own device can't be the switch's: it would forward a copy of each packet that went past it.
"""
