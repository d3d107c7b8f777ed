"""The fast path beside the userspace datapath: Open vSwitch decides, eBPF repeats.

fastpath.bpf.c  the programs, and how they work
shares.bpf.h    their part that rate-limits an endpoint's frames, also without the fast path
fastpath.bpf.o  both, compiled by scripts/fastpath for Linux 5.12 and newer
libbpf          loads programs, attaches them to devices, and reads and writes their maps
programs        these programs and their maps, as the agent uses them
entries         entries of their maps, and a connection's SYN, rebuilt from them for the switch
guard           the maps with rate limits, and the programs for these alone, in either datapath
veth            the pairs of devices between an endpoint's device and the switch, and the cutter

    container eth0 ==== device --from_endpoint--> fk... ==== fs... -- Open vSwitch
                          ^------------------to_endpoint------'

The switch reads its devices by packet sockets, which see a packet before any program does. So an endpoint's
own device can't be the switch's: it would forward a copy of each packet that went past it.
"""
