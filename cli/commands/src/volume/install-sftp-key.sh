# shellcheck shell=sh
# Runs on the backup server. Allows the key in $1 to use SFTP, if possible only in the directory $2.
# Prints `confined` or `unconfined`.
set -eu
umask 077
key=$1
cd
mkdir -p .ssh

server=
for candidate in /usr/lib/openssh /usr/libexec/openssh /usr/lib/ssh /usr/libexec/ssh /usr/libexec /usr/lib; do
  [ -n "$server" ] || [ ! -x "$candidate/sftp-server" ] || server=$candidate/sftp-server
done
keys=.ssh/authorized_keys options=restrict command=internal-sftp
# Dropbear has no built-in SFTP server, and its older releases do not know `restrict`.
if grep -qs dropbear "/proc/$PPID/comm"; then
  options=no-pty,no-port-forwarding,no-agent-forwarding,no-X11-forwarding command=$server
  [ -n "$server" ] || { echo "Dropbear needs OpenSSH's sftp-server" >&2 && exit 1; }
  # OpenWrt keeps the keys of root there.
  [ "$(id -u)" != 0 ] || [ ! -f /etc/dropbear/authorized_keys ] || keys=/etc/dropbear/authorized_keys
fi

quote() { printf "'%s'" "$(printf %s "$1" | sed "s/'/'\\\\''/g")"; }

# Writes a program that serves SFTP in a root with only the system's programs and the directory, and tries it.
# The rest of that root is read-only, so no backup can be written to memory by mistake.
confine() {
  case $1 in /*) directory=$1 ;; *) directory=$PWD/$1 ;; esac
  [ -n "$server" ] && mkdir -p "$directory" || return
  # A directory that contains the keys confines nothing.
  real=$(cd "$directory" && pwd -P) && case $(cd .ssh && pwd -P)/ in "${real%/}"/*) return 1 ;; esac
  program=$PWD/.ssh/quorate-sftp-$(printf %s "$directory" | cksum | cut -d' ' -f1)
  # The path becomes a part of the key's options.
  case $program in *[!A-Za-z0-9/._-]*) return 1 ;; esac
  cat >"$program" <<END || return
#!/bin/sh
# Serves the backups of Quorate, and nothing else of this account.
set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin
[ "\${1:-}" = inside ] || exec unshare --map-root-user --mount "\$0" inside
home=$(quote "$PWD") directory=$(quote "$directory") root=$(quote "$PWD/.ssh")
mount -t tmpfs -o mode=755 none "\$root"
mkdir -p "\$root/etc" "\$root/dev" "\$root\$home" "\$root\$directory"
echo root:x:0:0::/:/bin/false >"\$root/etc/passwd"
touch "\$root/dev/null"
mount --bind /dev/null "\$root/dev/null"
for system in /usr /lib /lib64; do
  [ ! -d "\$system" ] || { mkdir -p "\$root\$system" && mount --bind -o ro "\$system" "\$root\$system"; }
done
mount --rbind "\$directory" "\$root\$directory"
mount -o remount,bind,ro "\$root"
exec chroot "\$root" $server -d "\$home"
END
  chmod 700 "$program"
  # The login shell runs the program, and any output of its start-up files would break SFTP.
  printed=$(SHLVL=0 "${SHELL:-sh}" -c "$program" </dev/null 2>/dev/null) && [ -z "$printed" ] && return
  rm "$program"
  return 1
}

result=unconfined
if confine "$2"; then result=confined command=$program; fi
line="$options,command=\"$command\" $key"
if ! grep -qsxF "$line" "$keys"; then
  # The first line with a key counts, and the file's last line may lack its end.
  { grep -svF "$key" "$keys" || true; echo "$line"; } >"$keys.quorate"
  cat "$keys.quorate" >"$keys"
  rm "$keys.quorate"
fi
echo "$result"
