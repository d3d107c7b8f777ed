"""This host's containers. The plugin's calls name no container, so the agent also follows Docker's events.

follower        follows the events, and inspects containers
inventory       what it has seen, and the inspections that other parts ask for
identities      who a container is: its image's labels, and the service of a hook
image_facts     reads an image, or its stand-in, from Docker
images          the labels and the content of their images, also of deleted ones
describing      an inspected container as the record that all engines share
guests          containers in the network namespace of another one
expected_starts containers that are created: the host claims addresses for them
last_ends       how each container has last ended, which Docker forgets at its restart
failures        the rule by which a container is a problem
task_loops      crash loops of a swarm's tasks
health          the host's report of those problems, and of its services' states
listing         the records that `plait ps` lists
roster          containers until they are removed: their groups, addresses and services
leftovers       endpoints and networks that Docker has lost in a crash
dns_servers     containers with DNS servers of their own
bridge_settings settings of bridges that Plait does not follow
placement       the guard that refuses an application's services of other hosts
data            the machines that have the data of those services
mount_watch     whether those services change their bind mounts
ending          the removal of an application that was ended
schedules       the removal of its jobs
without_uplink  containers that are older than the host uplink of a host without an agent
refused         starts that have failed, and their repetition
"""
