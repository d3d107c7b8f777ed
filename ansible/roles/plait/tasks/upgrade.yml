---
- name: Upgrade the package
  plait.cluster.package:
    source: "{{ plait_package }}"
    state: "{{ plait_state }}"
    docker: false

- name: Wait until the cluster is healthy
  plait.cluster.health:
    wait_s: "{{ plait_wait_s }}"
  when: not ansible_check_mode
