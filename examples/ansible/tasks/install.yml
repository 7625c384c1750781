---
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ lictor_package }}"
    dest: /var/cache/lictor.deb
    mode: "644"

- name: Install the package, which restarts nothing
  ansible.builtin.apt:
    deb: /var/cache/lictor.deb
