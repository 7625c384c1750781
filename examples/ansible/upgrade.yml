---
- name: Upgrade one host after the other, beginning with the servers
  hosts: servers:clients
  serial: 1
  become: true
  tasks:
    - name: Wait until the datacenter can spare a host
      ansible.builtin.command: lictor status -wait 5m
      changed_when: false

    - name: Install the package
      ansible.builtin.import_tasks: tasks/install.yml

    - name: Check the configuration with the new version
      ansible.builtin.command: lictor validate
      changed_when: false

    - name: Restart an agent that still runs the former program
      ansible.builtin.shell: |
        test /proc/"$(systemctl show --value -p MainPID lictor)"/exe -ef /usr/bin/lictor && exit
        systemctl restart lictor && echo restarted
      register: lictor_restart
      changed_when: lictor_restart.stdout == 'restarted'

    - name: Update the resolver, and wait for the agent
      ansible.builtin.command: lictor init -join -format json
      register: lictor_init
      changed_when: lictor_init.rc == 0 and (lictor_init.stdout | from_json).Changed

    - name: Reboot
      ansible.builtin.reboot:
        connect_timeout: 3
      when: lictor_reboot | default(false) | bool

    - name: Wait until all services are back
      ansible.builtin.command: lictor status -wait 5m
      changed_when: false
