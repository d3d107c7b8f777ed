"""`plait docker deploy`. docs/design/applications.md has the reasons.

deploying      takes the steps of a deployment
changes        what a deployment does to each service
images         pulls and builds
rollout        starts, replaces and removes containers
rollback       restores the containers that a failed deployment has replaced
notes          what a host remembers of a project, with its former containers
mounted_files  the mounted files that have changed since a container's start
services       what a service's settings allow, and which services are rolled back
judge          the one rule by which a deployment has worked
watching       applies that rule until it has a verdict
sites          asks the containers of a site
backends       the services behind the sites
"""
