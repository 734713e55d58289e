# Packs the files that deploy/rpm/build has laid out. The scriptlets' functions are in scriptlets.sh.

# gzip and SHA-256 work from CentOS 7 on, also in FIPS mode.
%global _binary_payload w%{gzip_level}.gzdio
%global _binary_filedigest_algorithm 8
%global _build_id_links none
# The same files give the same package.
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: kontiki
Version: %{kontiki_version}
Release: 1
Summary: Consensus store with etcd's API
License: Apache-2.0 AND LGPL-2.1-or-later
AutoReqProv: no
Requires(pre): /usr/sbin/useradd
Provides: etcd = 3.7
Obsoletes: etcd < 4

%description
Keeps the data that a cluster agrees on. It serves etcd's v3 API and takes
etcd's flags, variables and certificates.

%pre
%include %{scriptlets}
before_install "$1"

%post
%include %{scriptlets}
after_install "$1"

%preun
%include %{scriptlets}
before_erase "$1"

%postun
%include %{scriptlets}
after_erase "$1"

%posttrans
%include %{scriptlets}
after_transaction

%files
%defattr(-,root,root,-)
/usr/bin/*
/usr/lib/systemd/system/etcd.service
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/man/man1/*
/usr/share/licenses/kontiki
%config(missingok,noreplace) /etc/etcd/etcd.conf
# These may be another etcd's. rpm leaves the owner and the mode of a ghost alone, and keeps it when it erases an older package.
%ghost %dir %verify(not user group mode) /etc/etcd
%ghost %dir %verify(not user group mode) %attr(700,etcd,etcd) /var/lib/etcd
