"""Virtual machines whose taps a hypervisor creates.

arrivals.py           moves a port to this host when its machine starts here, or migrates here
finder.py             finds the port of a tap by its MAC, as matching.py decides
static_addresses.py   reports a guest that has configured another address than its port's
strays.py             reports the other devices in the bridge that have no port
taps.py               corrects or reports the settings of a tap that lose packets
"""
