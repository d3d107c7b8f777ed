"""Virtual machines whose taps a hypervisor creates.

arrivals.py   moves a port to this host when its machine starts here, or migrates here
taps.py       corrects or reports the settings of a tap that lose packets
"""
