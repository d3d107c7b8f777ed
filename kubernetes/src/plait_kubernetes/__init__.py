"""Kubernetes on Plait: a controller that turns NetworkPolicies and Services into intent, and a node's set-up.

    API server --api--> objects --policies, services (pure)--> specs --sync--> intent --> store --> mirror

A pod starts in four steps. The CNI plugin has the agent create a disabled port, and waits. The controller
adds the port's addresses to the address groups that select the pod, and waits for the hosts that use these.
It gives the port its security groups and enables it. The agent returns when its switch has the flows.

Kubernetes has the wanted state, and the store the state in force. The controller keeps none of its own: each
leader reads both anew. Without a leader, running pods keep their rules and new pods wait.

cli.py         the command `plait-kubernetes`
credentials.py the node's files in the controller's pod
node.py        a node's set-up; manifests.py: the controller's Deployment; plugin.py: CNI inside a machine
controller.py  the election, and the loop of a leader
sync/          the writes that make the store equal to the specs
api.py         the API server's side; mirror.py: the store's side; network.py: the network of pods
policies.py    NetworkPolicies as security groups; services.py: Services as load balancers
objects.py     the fields of Kubernetes' objects that count; names.py: their names in Plait
"""
