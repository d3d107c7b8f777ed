---
# Reads the state of the play's hosts, and then of those in plait_also, which --limit may have left out.
- name: Stop at a mistyped variable
  ansible.builtin.fail:
    msg: "{{ plait_mistyped }}"
  vars:
    plait_mistyped: "{{ query('ansible.builtin.varnames', '^plait_') | plait.cluster.mistyped }}"
  when: plait_mistyped | length > 0
  any_errors_fatal: true

- name: Read the host's state
  plait.cluster.state:
  register: plait_state

- name: Read the state of hosts outside of the limit
  plait.cluster.state:
  delegate_to: "{{ item }}"
  loop: "{{ plait_also | default([]) | reject('in', ansible_play_hosts_all) | list }}"
  run_once: true
  ignore_unreachable: true
  ignore_errors: true # Otherwise run_once ends the play at an unreachable host.
  register: plait_outside

- name: Collect the states
  ansible.builtin.set_fact:
    plait_hosts: "{{ groups.plait | default([]) | plait.cluster.surveyed(hostvars, ansible_play_hosts_all, plait_outside.results | default([])) }}"
  run_once: true
