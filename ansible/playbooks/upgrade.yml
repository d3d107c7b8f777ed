---
- name: Plan the upgrade
  hosts: plait
  become: true
  gather_facts: false
  tasks:
    - name: Survey the hosts
      ansible.builtin.import_role:
        name: plait.cluster.plait
        tasks_from: survey

    - name: Order the hosts
      ansible.builtin.set_fact:
        plait_plan: "{{ plait_hosts | plait.cluster.upgrade_plan }}"
      run_once: true

    - name: Stop if the plan is refused
      ansible.builtin.fail:
        msg: "{{ plait_plan.refusal }}"
      when: plait_plan.refusal is defined
      run_once: true

    - name: Check that the cluster is healthy before the upgrade
      plait.cluster.health:
        wait_s: 10
      run_once: true

    - name: Queue the hosts
      ansible.builtin.add_host:
        name: "{{ item }}"
        groups: plait_upgrade_queue
      loop: "{{ plait_plan.order }}"
      changed_when: false

- name: Upgrade one host
  hosts: plait_upgrade_queue
  serial: 1
  become: true
  gather_facts: false
  tasks:
    - name: Upgrade the host
      ansible.builtin.import_role:
        name: plait.cluster.plait
        tasks_from: upgrade
