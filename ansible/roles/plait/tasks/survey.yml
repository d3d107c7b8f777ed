---
# Reads the state of the play's hosts, and then of those in plait_also, which --limit may have left out.
- name: Read the host's state
  plait.cluster.state:
  register: plait_state

- name: Read the state of hosts outside of the limit
  plait.cluster.state:
  delegate_to: "{{ item }}"
  loop: "{{ plait_also | default([]) | reject('in', ansible_play_hosts_all) | list }}"
  run_once: true
  ignore_unreachable: true
  register: plait_outside

- name: Collect the states
  ansible.builtin.set_fact:
    plait_hosts: "{{ groups.plait | default([]) | plait.cluster.surveyed(hostvars, ansible_play_hosts_all, plait_outside.results | default([])) }}"
  run_once: true
