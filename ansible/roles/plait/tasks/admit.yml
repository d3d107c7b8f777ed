---
# Runs 'plait cluster join' or 'promote' on the hosts in plait_admitted. Failures are reported only after the token is
# revoked, because Ansible skips an `always` block for an unreachable host.
- name: Create a token
  ansible.builtin.command:
    cmd: >-
      plait cluster token --quiet --lasts 1h --uses {{ plait_admitted | length }}
      {{ '--manager' if plait_command == 'promote' else '' }}
  delegate_to: "{{ plait_plan.manager }}"
  run_once: true
  no_log: true
  changed_when: true
  failed_when: false
  ignore_unreachable: true
  ignore_errors: true # Otherwise run_once ends the play at an unreachable host.
  register: plait_token
  when: not ansible_check_mode

- name: Stop without a token
  ansible.builtin.fail:
    msg: "{{ plait_plan.manager }} has created no token: {{ plait_token.stderr | default('it is unreachable') }}"
  when: not ansible_check_mode and plait_token.rc | default(1) != 0
  run_once: true

- name: Run plait cluster {{ plait_command }}
  plait.cluster.membership:
    command: "{{ plait_command }}"
    token: "{{ plait_token.stdout | default(omit) }}"
    name: "{{ plait_plan.names[inventory_hostname] }}"
    address: "{{ plait_address }}"
    docker: "{{ plait_docker }}"
  when: inventory_hostname in plait_admitted
  # etcd takes one new member at a time.
  throttle: "{{ 1 if plait_command == 'promote' else 0 }}"
  failed_when: false
  ignore_unreachable: true
  register: plait_admission

- name: Revoke the tokens
  ansible.builtin.command:
    cmd: plait cluster token --withdraw
  delegate_to: "{{ plait_plan.manager }}"
  run_once: true
  changed_when: true

- name: Report a host that was not admitted
  ansible.builtin.fail:
    msg: "{{ plait_admission.msg }}"
  when: plait_admission is not skipped and plait_admission.rc | default(1) != 0
