- name: Copy the package
  ansible.builtin.copy: {src: "{{ package }}", dest: /var/cache/kontiki.deb, mode: "0644"}

# The checksum is written after an installation, so one that was interrupted is repeated.
- name: Check whether the package is installed or installable
  ansible.builtin.shell: |
    set -eu
    [ "$(dpkg-deb --field /var/cache/kontiki.deb Package)" = kontiki ] || { echo "this is not a kontiki package" >&2; exit 1; }
    installed="$(dpkg-query --show --showformat '${db:Status-Status} ${Version}' kontiki)" || installed=
    if [ "$installed" = "installed $(dpkg-deb --field /var/cache/kontiki.deb Version)" ] &&
      sha256sum --check --status /var/cache/kontiki.deb.sha256; then
      echo installed
    else
      dpkg-deb --contents /var/cache/kontiki.deb >/dev/null
      apt-get install --simulate --reinstall --allow-downgrades /var/cache/kontiki.deb >&2
    fi
  register: kontiki_package
  changed_when: false
