---
- name: Install Plait, and create or join the cluster
  hosts: plait
  become: true
  gather_facts: false
  vars:
    ansible_pipelining: true # Otherwise Ansible writes a module's arguments, with the token, to the host's disk.
  roles:
    - plait.cluster.plait
