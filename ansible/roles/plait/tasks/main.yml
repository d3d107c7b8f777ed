---
- name: Survey the hosts
  ansible.builtin.import_tasks: survey.yml
  vars:
    # One manager that answers knows the cluster. Without one, any other host may belong to it.
    plait_also: >-
      {{ [] if ansible_play_hosts | map('extract', hostvars, 'plait_state') | selectattr('managers') | list
         else groups.plait | default([]) }}

- name: Plan the cluster
  ansible.builtin.set_fact:
    plait_plan: "{{ plait_hosts | plait.cluster.cluster_plan }}"
  run_once: true

- name: Stop if the plan is refused
  ansible.builtin.fail:
    msg: "{{ plait_plan.refusal }}"
  when: plait_plan.refusal is defined
  run_once: true

- name: Install the package on a new host
  plait.cluster.package:
    source: "{{ plait_package }}"
    state: "{{ plait_state }}"
    docker: "{{ plait_docker }}"
  when: not plait_state.is_member and (plait_package | length > 0 or not plait_state.version)

- name: Write the agent's options
  plait.cluster.options:
    options: "{{ (plait_options | plait.cluster.by_secrecy).plain }}"
    secrets: "{{ (plait_options | plait.cluster.by_secrecy).secret }}"

- name: Create the cluster
  plait.cluster.membership:
    command: init
    name: "{{ plait_plan.names[inventory_hostname] }}"
    address: "{{ plait_address }}"
    docker: "{{ plait_docker }}"
    arguments: "{{ plait_init_arguments }}"
  when: plait_plan.is_new and inventory_hostname == plait_plan.manager

- name: Stop if the cluster was not created
  ansible.builtin.fail:
    msg: "{{ plait_plan.manager }} has not created the cluster: fix its error above, then run this again"
  when: plait_plan.is_new and plait_plan.manager not in ansible_play_hosts
  run_once: true

- name: Release the name of a host whose join was interrupted
  ansible.builtin.command:
    argv: [plait, host, delete, "{{ plait_plan.names[inventory_hostname] }}"]
  delegate_to: "{{ plait_plan.manager }}"
  when: inventory_hostname in plait_plan.half_joined
  changed_when: true

- name: Join the cluster
  ansible.builtin.include_tasks: admit.yml
  vars:
    plait_command: join
    plait_admitted: "{{ plait_plan.joins | select('in', ansible_play_hosts) | list }}"
  when: plait_admitted | length > 0

- name: Add managers
  ansible.builtin.include_tasks: admit.yml
  vars:
    plait_command: promote
    plait_admitted: "{{ (plait_plan | plait.cluster.promotions(ansible_play_hosts)).hosts }}"
  when: plait_admitted | length > 0

- name: Report a promotion that has to wait
  ansible.builtin.fail:
    msg: "{{ (plait_plan | plait.cluster.promotions(ansible_play_hosts)).refusal }}"
  when: inventory_hostname in (plait_plan | plait.cluster.promotions(ansible_play_hosts)).waiting

- name: Wait until the host is healthy
  plait.cluster.health:
    wait_s: "{{ plait_wait_s }}"
    earlier: "{{ plait_plan.problems }}"
  when: not ansible_check_mode
