#!/bin/sh
# Installs Quorate from a release, after verifying its signature and its checksum.
#
# Everything is inside one pair of braces, so a shell runs nothing of a download that was cut off.
{
set -eu

# `make release` fills in these three. The URL is empty unless the release was made for publication.
version='@VERSION@'
releases_url='@URL@'
release_key='@KEY@'

usage() {
  cat <<END
Usage: sh install.sh [OPTION...]

  --client          Install only the client, as on a laptop; on macOS, this is the default
  --version NUMBER  Install this version instead of $version
  --from PLACE      Take the release's files from this directory or URL
  --key FILE        Trust this public key instead of the one in this script
  --format FORMAT   Use the deb, the rpm or the tarball, whatever the system is
  --prefix DIR      Put the client in DIR/bin [default: /usr/local, or ~/.local without root]
END
}

fail() { # cause, hint
  printf 'error: failed to install Quorate\n  because: %s\n  hint: %s\n' "$1" "$2" >&2
  exit 1
}

has() {
  command -v "$1" >/dev/null 2>&1
}

as_root() {
  if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

parse_options() {
  place='' format='' prefix='' step=''
  while [ $# -gt 0 ]; do
    case $1 in
      -h | --help) usage; exit 0 ;;
      --client) format=client; shift; continue ;;
      --*=*) option=${1%%=*} value=${1#*=}; shift ;;
      --version | --from | --key | --format | --prefix | --step)
        [ $# -ge 2 ] || fail "$1 needs a value" "see: sh install.sh --help"
        option=$1 value=$2
        shift 2
        ;;
      *) option=$1 value='' ;;
    esac
    case $option in
      --version) version=${value#v} ;;
      --from) place=${value%/} ;;
      --key) release_key=$(tr -d '\r' <"$value") || fail "cannot read $value" "give a release's release-key.pub" ;;
      --format) format=$value ;;
      --prefix) prefix=$value ;;
      --step) step=$value ;; # `quorate init HOST...` runs the steps name, unpack and install
      *) fail "unknown option $option" "see: sh install.sh --help" ;;
    esac
  done
  case $version in
    '' | [!0-9]* | *[!0-9A-Za-z.-]*) fail "'$version' is not a version" "give a number such as 1.2.3" ;;
  esac
}

# Sets `format`, and `package` to the name of the file for this machine.
select_package() {
  case $(uname -m):$(getconf LONG_BIT) in
    x86_64:64) architecture=amd64 rpm_architecture=x86_64 ;;
    aarch64:64 | arm64:64) architecture=arm64 rpm_architecture=aarch64 ;;
    *) fail "this is a $(getconf LONG_BIT)-bit system on $(uname -m)" "use a 64-bit system on x86-64 or arm64" ;;
  esac
  case $(uname -s) in
    Darwin) system=macos format=client ;;
    Linux)
      system=linux
      glibc=$(getconf GNU_LIBC_VERSION 2>/dev/null | sed -n 's/^glibc 2\.\([0-9]*\).*/\1/p')
      [ "${glibc:-0}" -ge 34 ] ||
        fail "this system lacks glibc 2.34 or later" "use Debian 12, Ubuntu 22.04, RHEL 9 or a later system"
      ;;
    *) fail "$(uname -s) is not supported" "use Linux, or macOS for the client" ;;
  esac
  # Either package manager can be installed on the other's systems, where it owns nothing.
  if [ -n "$format" ]; then
    :
  elif has apt-get && dpkg --status dpkg >/dev/null 2>&1; then
    format=deb
  elif has rpm && rpm --query rpm >/dev/null 2>&1; then
    format=rpm
  else
    format=tarball
  fi
  if [ -n "$prefix" ] && [ "$format" != client ]; then
    fail "--prefix applies only to the client" "add --client, or leave out --prefix"
  fi
  # Both package managers write the hyphen of a pre-release as a tilde.
  package_version=$(echo "$version" | tr - '~')
  case $format in
    deb) package=quorate_$package_version-1_$architecture.deb ;;
    rpm) package=quorate-$package_version-1.$rpm_architecture.rpm ;;
    tarball) package=quorate-$version-linux-$architecture.tar.gz ;;
    client) package=quorate-client-$version-$system-$architecture.tar.gz ;;
    *) fail "'$format' is not a format" "use deb, rpm or tarball" ;;
  esac
}

select_place() {
  if [ -n "$place" ]; then
    return
  elif [ -f "$0" ] && [ -f "$(dirname "$0")/$package" ]; then
    place=$(dirname "$0")
  elif [ -n "$releases_url" ]; then
    place=$releases_url/v$version
  else
    fail "$package is not beside this script" "name the release's directory or URL with --from"
  fi
}

# Copies a file of the release to the private directory, where nobody can change it after its check.
fetch() {
  case $place in
    http://* | https://*)
      if has curl; then
        curl --fail --silent --show-error --location --retry 5 --speed-time 60 --speed-limit 1 \
          --output "$work/$1" "$place/$1"
      elif has wget; then
        wget --no-verbose --timeout 60 --output-document "$work/$1" "$place/$1"
      else
        fail "this machine has neither curl nor wget" "install one, or copy the release here and use --from DIRECTORY"
      fi
      ;;
    *) cp -- "$place/$1" "$work/$1" ;;
  esac || fail "cannot get $1 from $place" "check the version, the place and the network, and run this again"
}

fetch_and_verify() {
  fetch SHA256SUMS
  fetch SHA256SUMS.sig
  echo "$release_key" | awk 'NF { print "release", $1, $2 }' >"$work/signers"
  refusal=$(ssh-keygen -Y verify -f "$work/signers" -I release -n quorate-release -s "$work/SHA256SUMS.sig" \
    <"$work/SHA256SUMS" 2>&1) ||
    fail "the release is damaged, or another key has signed it: $(echo "$refusal" | tr -d '\r' | head -n 1)" \
      "download it again; if its makers have a new key, pass that with --key"
  expected=$(awk -v name="$package" '$2 == name { print $1 }' "$work/SHA256SUMS")
  [ -n "$expected" ] || fail "the release in $place has no $package" "check --version, or choose another --format"
  fetch "$package"
  if has sha256sum; then actual=$(sha256sum <"$work/$package"); else actual=$(shasum -a 256 <"$work/$package"); fi
  [ "${actual%% *}" = "$expected" ] || fail "$package differs from the one that was signed" "download it again"
}

install_deb() {
  # Without current lists, apt would leave out the container runtime.
  as_root apt-get update -qq || echo "warning: apt could not update its lists" >&2
  chmod 755 "$work" && chmod 644 "$1" && # apt reads as an unprivileged user
    as_root env DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=300 install --yes --install-recommends "$1"
}

install_rpm() {
  # The release's signature stands in for that of the file, which has none.
  if has dnf; then
    as_root dnf install --assumeyes --setopt=install_weak_deps=True "$1"
  elif has zypper; then
    as_root zypper --non-interactive install --allow-unsigned-rpm "$1"
  else
    as_root rpm --upgrade --replacepkgs "$1"
  fi
}

install_tarball() {
  as_root tar -C /usr/local --strip-components=1 --no-overwrite-dir -xzf "$1" || return
  [ ! -d /run/systemd/system ] || as_root systemctl daemon-reload || return
  echo "Install crun and nftables, and for volumes rsync and restic. Then run: quorate init"
}

install_client() {
  if [ -z "$prefix" ]; then
    if [ -w /usr/local/bin ]; then prefix=/usr/local; else prefix=$HOME/.local; fi
  fi
  # /usr/local/bin comes first in PATH, so the client would hide a node's program, or replace it.
  for unit in /usr/lib/systemd/system/quorate.service "$prefix/lib/systemd/system/quorate.service"; do
    [ ! -e "$unit" ] || fail "this machine has the full package, which includes the client" "leave out --client"
  done
  mkdir -p "$work/client" "$prefix/bin" "$prefix/share/doc/quorate" &&
    tar -C "$work/client" --strip-components=1 -xzf "$1" &&
    install -m 644 "$work/client/LICENSE" "$work/client/THIRD-PARTY-NOTICES" "$prefix/share/doc/quorate/" &&
    install -m 755 "$work/client/quorate" "$prefix/bin/.quorate.new" &&
    mv "$prefix/bin/.quorate.new" "$prefix/bin/quorate"
}

# Unpacks the package beside itself, and prints the path of its program.
unpack() {
  mkdir -p "$place/files" && case $format in
    deb) dpkg-deb --extract "$1" "$place/files" ;;
    rpm) rpm2archive - <"$1" | tar -C "$place/files" -xz ;;
    *) tar -C "$place/files" -xzf "$1" ;;
  esac && find "$place/files" -path '*/bin/quorate'
}

# Tells `quorate init` where the packages for other machines are, and whose signature they need.
record_release() {
  case $place in
    http://* | https://*) ;;
    *) place=$(cd "$place" && pwd) ;;
  esac
  directory=${XDG_CONFIG_HOME:-${HOME:-}/.config}/quorate
  { mkdir -p "$directory" && printf '%s\n' "$place" "$release_key" >"$directory/release-$version"; } ||
    echo "warning: quorate init will need --from to set up other machines" >&2
}

# `quorate init` makes its cluster trust this key. It may run as another user, so the file is the system's.
record_key() {
  printf '%s\n' "$release_key" >"$work/key" &&
    as_root install -D -m 644 "$work/key" "/etc/quorate/release-key-$version.pub"
}

main() {
  parse_options "$@"
  select_package
  if [ "$step" = name ]; then
    echo "$package"
    return
  fi
  select_place
  has ssh-keygen || fail "verifying the release needs ssh-keygen" "install openssh-client, or openssh-clients"
  if [ "$format" != client ] && [ "$(id -u)" != 0 ] && ! has sudo; then
    fail "the package needs root" "run this as root, or with --client"
  fi
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  trap 'exit 1' INT TERM
  fetch_and_verify
  if [ "$step" = unpack ]; then
    [ "$format" = deb ] || has tar || fail "unpacking the package needs tar" "install it"
    unpack "$work/$package" || fail "cannot unpack $package in $place" "free up space there"
    return
  fi
  echo "Verified $package"
  [ "$format" = client ] || record_key || fail "cannot save the release's key in /etc/quorate" "see the message above"
  # A piped script is the standard input, which a package manager must not read.
  "install_$format" "$work/$package" </dev/null || fail "the installation of $package failed" "see the messages above"
  case $format in
    deb | rpm) program=/usr/bin/quorate ;;
    tarball) program=/usr/local/bin/quorate ;;
    client) program=$prefix/bin/quorate ;;
  esac
  installed=$("$program" --version) || fail "$program does not run on this machine" "see the message above"
  echo "Installed $installed as $program"
  [ -n "$step" ] || record_release
  if [ "$format" = client ]; then
    echo "To create a cluster, run: quorate init root@HOST..."
    echo "To use one, run: ssh root@NODE quorate context export | quorate context import"
  fi
  found=$(command -v quorate) || found=''
  if [ -z "$found" ]; then
    echo "warning: add ${program%/*} to PATH" >&2
  elif ! cmp -s "$found" "$program"; then
    echo "warning: $found comes first in PATH; remove it" >&2
  fi
}

main "$@"
}
