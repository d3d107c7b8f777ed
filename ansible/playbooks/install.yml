---
- name: Install Plait, and create or join the cluster
  hosts: plait
  become: true
  gather_facts: false
  roles:
    - plait.cluster.plait
