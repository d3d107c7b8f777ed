"""What Plait's processes need in every layer that has a clock or files.

retry          the retry loop
tasks          ways to wait that asyncio lacks
threads        work in a thread
hangs          whether a silent process hangs, or is only slow
input_file     reads the files that users write
own_modules    Plait's modules on disk, which an upgrade replaces under a running process
host_packages  checks the packages around a driver that runs inside Neutron or Octavia
agentless      whether controllers drive this server, and the errors of commands there
"""
