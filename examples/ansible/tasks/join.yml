---
- name: Create an invitation for a host that is not set up
  when: not lictor_secrets.stat.exists
  delegate_to: "{{ groups.servers[0] }}"
  block:
    - name: Write the invitation, or keep that of an interrupted run
      ansible.builtin.command: >-
        lictor invite {{ '-server' if 'servers' in group_names else '-client' }} -datacenter {{ lictor_datacenter }}
        -output /run/lictor-{{ inventory_hostname }}.invitation -format json
      register: lictor_invite
      changed_when: lictor_invite.rc == 0 and (lictor_invite.stdout | from_json).Changed

    - name: Read the invitation
      ansible.builtin.slurp:
        src: /run/lictor-{{ inventory_hostname }}.invitation
      register: lictor_invitation
      no_log: true

- name: Join, or repair the host
  ansible.builtin.command:
    cmd: lictor init -join -wait 5m -format json {{ '' if lictor_secrets.stat.exists else '-' }}
    stdin: "{{ lictor_invitation.content | default('') | b64decode }}"
  register: lictor_init
  changed_when: lictor_init.rc == 0 and (lictor_init.stdout | from_json).Changed
  # Ansible would write the invitation to the journal of the host.
  vars:
    ansible_no_target_syslog: true
