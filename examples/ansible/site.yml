---
- name: Install lictor and the services
  hosts: servers:clients
  become: true
  tasks:
    - name: Install the package
      ansible.builtin.import_tasks: tasks/install.yml

    - name: Find out whether the host is set up
      ansible.builtin.stat:
        path: /etc/lictor.d/secrets.hcl
        get_checksum: false
      register: lictor_secrets

    - name: Define the service
      ansible.builtin.copy:
        src: web.hcl
        dest: /etc/lictor.d/web.hcl
        mode: "644"
        validate: lictor validate -config-format hcl %s

    - name: Load the files that have changed, if the agent runs
      ansible.builtin.shell: if systemctl -q is-active lictor; then lictor reload -format json; fi
      when: lictor_secrets.stat.exists
      register: lictor_reload
      changed_when: lictor_reload.stdout != '' and (lictor_reload.stdout | from_json).Changed

- name: Set up the first server
  hosts: servers[0]
  become: true
  tasks:
    - name: Refuse to create a second cluster
      ansible.builtin.assert:
        that: lictor_secrets.stat.exists or is_set_up is not any
        fail_msg: Other hosts may be set up already. List a server that has admin.token first, or run without --limit.
      vars:
        is_set_up: "{{ groups.servers | map('extract', hostvars) | map(attribute='lictor_secrets.stat.exists', default=true) }}"

    - name: Create the primary datacenter, or repair the host
      ansible.builtin.command: lictor init -datacenter {{ lictor_datacenter }} -format json
      register: lictor_init
      changed_when: lictor_init.rc == 0 and (lictor_init.stdout | from_json).Changed

# One at a time, because the first server of each datacenter creates it.
- name: Set up the other servers
  hosts: servers:!servers[0]
  serial: 1
  become: true
  tasks:
    - name: Join
      ansible.builtin.import_tasks: tasks/join.yml

- name: Set up the client agents
  hosts: clients
  become: true
  tasks:
    - name: Join
      ansible.builtin.import_tasks: tasks/join.yml

- name: Check the result
  hosts: servers:clients
  become: true
  tasks:
    - name: Compare the host with the inventory
      ansible.builtin.assert:
        that:
          - (lictor_init.stdout | from_json).Server == ('servers' in group_names)
          - (lictor_init.stdout | from_json).Datacenter == lictor_datacenter
        fail_msg: This host has another role or datacenter. To change that, run `sudo lictor reset` there first.
        quiet: true
      when: not ansible_check_mode

    - name: Wait until lictor is healthy
      ansible.builtin.command: lictor status -lictor-only -wait 2m
      changed_when: false
