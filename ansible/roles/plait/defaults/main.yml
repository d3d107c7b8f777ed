---
# A file plait_VERSION_ARCHITECTURE.deb or a folder of them on the laptop, or the URL of a signed release.
plait_package: ""
# Whether a new host gets Docker and Compose if it lacks them.
plait_docker: true
# The addresses at which other hosts reach a new host, if they are not on its NICs.
plait_address: []
# The agent's options, as in /etc/plait/plait.toml.
plait_options: {}
# Further arguments of 'plait cluster init'.
plait_init_arguments: []
# How long a host may take to become healthy.
plait_wait_s: 120

# The inventory may also set plait_name and plait_manager. They have no default here, because the plan reads them
# from all hosts, also from those outside of --limit.
