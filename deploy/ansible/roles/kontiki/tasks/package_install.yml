- name: Install the package
  ansible.builtin.shell: |
    set -eu
    rm -f /var/cache/kontiki.deb.sha256
    apt-get install --yes --reinstall --allow-downgrades /var/cache/kontiki.deb
    sha256sum /var/cache/kontiki.deb >/var/cache/kontiki.deb.sha256
  environment: {DEBIAN_FRONTEND: noninteractive}
  when: kontiki_package.stdout != 'installed'
