#!/usr/bin/env bash
# Writes the archives 1.tar and 2.tar of the images bench/moved:1 and bench/moved:2. They share a
# layer of 32 MiB, and each has one of 256 KiB. Random bytes leave nothing to gain by compression.
set -euo pipefail

layer() { # name, size; prints the digest
  head --bytes "$2" /dev/urandom >"$1"
  tar -cf "$1.tar" "$1"
  echo "sha256:$(sha256sum <"$1.tar" | cut -d' ' -f1)"
}

base=$(layer base 32M)
for version in 1 2; do
  top=$(layer top 256K)
  cat >config.json <<JSON
{"architecture":"$(dpkg --print-architecture)","os":"linux","config":{},"rootfs":{"type":"layers","diff_ids":["$base","$top"]}}
JSON
  echo "[{\"Config\":\"config.json\",\"RepoTags\":[\"bench/moved:$version\"],\"Layers\":[\"base.tar\",\"top.tar\"]}]" >manifest.json
  tar -cf "$version.tar" manifest.json config.json base.tar top.tar
done
