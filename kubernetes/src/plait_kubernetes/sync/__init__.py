"""The writes that make the store equal to Kubernetes. Each module compares specs with the mirror.

round.py     what the others share: the inputs of one comparison, and its refusals
subports.py  the ports of pods whose node is a virtual machine
pods.py      the order in which pods are closed, regrouped and opened
groups.py    security groups and address groups
services.py  load balancers, their backends and their NodePorts
"""
