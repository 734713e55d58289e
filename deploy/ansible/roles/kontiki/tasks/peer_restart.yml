# Restarts the member with the peer files of `kontiki_stage`. Its other settings stay as they are.
# The file changes while the member is stopped. So no interruption leaves a member running with other settings than the file's.
- name: Restart the member with other peer files
  ansible.builtin.shell:
    cmd: |
      set -eu
      file="$(realpath /etc/default/etcd)"
      cp -p "$file" "$file.new"
      grep -Ev '^[[:blank:]]*({{ kontiki_peer_settings | join('|') }})=' "$file" >"$file.new"
      cat >>"$file.new"
      sync "$file.new"
      systemctl stop kontiki
      mv "$file.new" "$file"
      sync "$(dirname "$file")"
      systemctl start --no-block kontiki
    stdin: |-
      {% for name, value in kontiki_peer_settings.items() %}
      {{ value | kontiki_assignment(name) }}
      {% endfor %}

- name: Wait until the member is ready
  ansible.builtin.import_tasks: serving.yml
