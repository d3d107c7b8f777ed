---
- name: Plan the deployment
  hosts: plait
  become: true
  gather_facts: false
  vars:
    plait_application_name: "{{ plait_application | default(plait_project | default('') | plait.cluster.project_name) }}"
    plait_placed: "{{ plait_placement | default({}) }}"
  tasks:
    - name: Survey the hosts
      ansible.builtin.import_role:
        name: plait.cluster.plait
        tasks_from: survey
      vars:
        plait_also: "{{ plait_placed.values() | flatten | unique | select('in', groups.plait) | list if plait_placed is mapping else [] }}"

    - name: Read the applications
      ansible.builtin.command:
        cmd: plait application list --output json
      delegate_to: "{{ plait_hosts | plait.cluster.best_informed }}"
      when: plait_hosts | plait.cluster.best_informed | length > 0
      run_once: true
      check_mode: false
      changed_when: false
      register: plait_applications

    - name: Choose the hosts
      ansible.builtin.set_fact:
        plait_plan: >-
          {{ plait_hosts | plait.cluster.deployment_plan(
               plait_application_name, plait_placed, plait_applications.stdout | default('[]') | from_json, plait_move | default([])) }}
      run_once: true

    - &stop
      name: Stop if the plan is refused
      ansible.builtin.fail:
        msg: "{{ plait_plan.refusal }}"
      when: plait_plan.refusal is defined
      run_once: true

    - name: Check the project on its hosts
      plait.cluster.project:
        project: &project
          folder: "{{ plait_project | default('') }}"
          env_file: "{{ plait_env_file | default('') }}"
          exclude: "{{ plait_exclude | default([]) }}"
          seed: "{{ plait_seed | default([]) }}"
          path: "{{ plait_project_path | default('/srv/' ~ plait_plan.name) }}"
          command: "{{ plait_deploy_command | default('') }}"
          force: "{{ plait_force | default(false) }}"
          remove_orphans: "{{ plait_remove_orphans | default(false) }}"
        plan: "{{ plait_plan }}"
        step: check
      when: inventory_hostname in plait_plan.order
      any_errors_fatal: true
      register: plait_checked

    - name: Check the plan against the new files
      ansible.builtin.set_fact:
        plait_plan: "{{ plait_plan | plait.cluster.checked_plan(plait_plan.order | map('extract', hostvars, 'plait_checked') | list) }}"
      run_once: true

    - *stop

    - name: Copy the project to the hosts that get data
      plait.cluster.project:
        project: *project
        plan: "{{ plait_plan }}"
        checked: "{{ plait_checked }}"
        step: copy
      when: inventory_hostname in plait_plan.moves | map(attribute='target')
      any_errors_fatal: true

    - name: Move the services with their data
      plait.cluster.move:
        moves: "{{ plait_plan.moves }}"
        name: "{{ plait_plan.name }}"
        folder: "{{ plait_project }}"
        host: "{{ hostvars[item].plait_state.name }}"
        path: "{{ hostvars[item].plait_project_path | default('/srv/' ~ plait_plan.name) }}"
      delegate_to: "{{ item }}"
      loop: "{{ (plait_plan.moves | map(attribute='source') | list + plait_plan.moves | map(attribute='target') | list) | unique }}"
      run_once: true

    - name: Place the services
      ansible.builtin.command:
        argv: "{{ item }}"
      delegate_to: "{{ plait_hosts | plait.cluster.best_informed }}"
      loop: "{{ plait_plan.commands }}"
      run_once: true
      changed_when: true

    - name: Queue the hosts
      ansible.builtin.add_host:
        name: "{{ item }}"
        groups: plait_deploy_queue
      loop: "{{ plait_plan.order }}"
      changed_when: false

- name: Deploy on one host
  hosts: plait_deploy_queue
  serial: 1
  become: true
  gather_facts: false
  vars_files: [../roles/plait/vars/main.yml]
  tasks:
    - name: Take the host's turn
      block:
        - name: Copy the project, and run its deployment
          plait.cluster.project:
            project: *project
            plan: "{{ plait_plan }}"
            checked: "{{ plait_checked }}"
            step: deploy
          register: plait_deployed

        - &show
          name: Show how the services were replaced
          ansible.builtin.debug:
            msg: "{{ plait_deployed.replaced }}"
          when: plait_deployed.replaced | default([]) | length > 0
      always: &reload
        # nginx resolves its upstreams only when it reads its configuration. A rollback gives new addresses, too.
        - name: Reload nginx on the other hosts # noqa: risky-shell-pipe no-handler
          ansible.builtin.shell:
            cmd: >-
              docker ps --no-trunc --filter label=com.docker.compose.project={{ plait_plan.name | quote }} |
              awk '/nginx/ { print $1 }' | while read -r id; do docker exec "$id" nginx -s reload || true; done
          delegate_to: "{{ item }}"
          loop: "{{ plait_plan.hosts | difference([inventory_hostname]) }}"
          when: plait_deployed is changed
          changed_when: true
          ignore_unreachable: true

# The last host comes first, because a host that could not start has lacked the services of later ones.
- name: Judge all hosts
  hosts: plait_deploy_queue
  order: reverse_inventory
  become: true
  gather_facts: false
  vars_files: [../roles/plait/vars/main.yml]
  tasks:
    - name: Finish the deployments that have waited for later hosts
      block:
        - name: Repeat the deployment if necessary
          plait.cluster.project:
            project: *project
            plan: "{{ plait_plan }}"
            checked: "{{ plait_checked }}"
            step: finish
          when: plait_deployed.is_waiting | default(false) and not ansible_check_mode
          throttle: 1
          register: plait_deployed

        - *show
      always: *reload

    - name: Judge the host
      plait.cluster.project:
        project: *project
        plan: "{{ plait_plan }}"
        checked: "{{ plait_checked }}"
        step: judge
      when: not ansible_check_mode
      throttle: 1
