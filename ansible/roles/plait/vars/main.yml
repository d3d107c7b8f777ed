---
# Without pipelining, Ansible writes a module's arguments, with the token, to the host's disk.
ansible_pipelining: true # noqa: var-naming[no-role-prefix]
ansible_python_interpreter: /usr/bin/python3 # noqa: var-naming[no-role-prefix]
