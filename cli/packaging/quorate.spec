# The .rpm has the files of the .deb, which tools/package-rpm passes in `files_root`. Its scripts do
# what those in debian/ do.

# The program is finished: rpmbuild must not strip it, or take it apart for debug information.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w6.xzdio

Name: quorate
Version: %{package_version}
Release: 1
Summary: Masterless container orchestrator for Kubernetes manifests
License: Apache-2.0
Recommends: (crun >= 1.8 or runc or docker-ce or moby-engine)
Recommends: ca-certificates, git, iptables, kmod, nftables, restic, rsync

%description
Quorate runs standard Kubernetes manifests with crun, runc or a Docker Engine. Every node runs the
same daemon, serves the same API and replicates the cluster state with Raft.

%install
cp --archive "%{files_root}/usr" "%{buildroot}/"
mv "%{buildroot}/usr/share/zsh/vendor-completions" "%{buildroot}/usr/share/zsh/site-functions"

%files
/usr/bin/quorate
/usr/lib/systemd/system/*.service
/usr/share/bash-completion/completions/quorate
/usr/share/fish/vendor_completions.d/quorate.fish
/usr/share/zsh/site-functions/_quorate
/usr/share/man/man1/*
# Not marked as documentation, so that the notices are installed on systems that leave that out.
%license /usr/share/doc/quorate

# $1 is the number of versions that remain installed.
%post
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  if [ "$1" -gt 1 ]; then
    systemctl try-restart quorate.service ||
      echo "warning: failed to restart the Quorate daemon; see journalctl -u quorate" >&2
  fi
fi
if [ "$1" = 1 ]; then
  echo "To create a cluster, run: quorate init"
  echo "To join one, run:         quorate join --service TOKEN"
fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl stop quorate-shutdown.service quorate.service ||
    echo "warning: failed to stop the Quorate daemon; see journalctl -u quorate" >&2
  # Without pods, the unit has at most its idle process. Only its slice can stop it.
  if [ "$(systemctl show --value --property=TasksCurrent quorate-pods.service)" = 1 ]; then
    systemctl stop quorate.slice || echo "warning: failed to stop quorate-pods.service" >&2
  fi
fi
if [ "$1" = 0 ]; then
  rm -f /var/lib/quorate/ingress/proxy.sock
fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl daemon-reload
fi
