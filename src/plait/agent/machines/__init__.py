"""Virtual machines whose taps a hypervisor creates.

arrivals.py   moves a port to this host when its machine starts here, or migrates here
finder.py     finds the port of a tap by its MAC, as matching.py decides
taps.py       corrects or reports the settings of a tap that lose packets
"""
