# shellcheck shell=sh disable=SC3028
# The variables for etcdctl and kontiki ctl, for `. env`. kontiki cert writes this file anew.
export ETCDCTL_ENDPOINTS=@ENDPOINTS@
# In bash and zsh, a copy of this folder uses its own files.
kontiki_admin="$(CDPATH='' cd -- "$(dirname -- "${BASH_SOURCE:-$0}")" && pwd)"
[ -f "$kontiki_admin/enable-auth" ] || kontiki_admin=@FOLDER@
export ETCDCTL_CACERT="$kontiki_admin/ca.pem"
export ETCDCTL_CERT="$kontiki_admin/client.pem"
export ETCDCTL_KEY="$kontiki_admin/client.key"
unset kontiki_admin
