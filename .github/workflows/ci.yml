name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    # New advisories appear without a commit.
    - cron: "17 5 * * 1"

permissions:
  contents: read

jobs:
  test:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      IMAGE: rust:1.100-bookworm # Debian 12
    # The job starts its container itself. With the key `container`, no step could load a module on the
    # runner, and the tests would find the runner's Docker socket, whose engine cannot see their files.
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Load the kernel module that the pod network needs
        run: sudo modprobe br_netfilter
      # A runner guarantees only 14 GB, for the image, the build and the hosts' disks.
      - name: Free disk space
        run: sudo rm -rf /usr/local/lib/android
      - uses: actions/cache@v6
        with:
          path: ~/.cache/quorate
          key: ${{ env.IMAGE }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.cargo/config.toml', 'Makefile', 'tools/rocksdb') }}
      # The host tests create namespaces, loop devices, and Docker Engines whose data cannot be on an overlay.
      # Cargo's home is in the cache, which then also holds the downloaded crates and nextest.
      - name: Run make ci
        run: |
          mkdir -p ~/.cache/quorate
          docker run --rm --privileged --init --cgroupns host --volume /dev:/dev \
            --volume /var/lib/docker --volume /var/tmp --volume /tmp \
            --volume ~/.cache/quorate:/root/.cache/quorate --env CARGO_HOME=/root/.cache/quorate/cargo \
            --volume "$PWD:/quorate" --workdir /quorate "$IMAGE" make ci
      # Cargo compiles the workspace's own crates again after every checkout. The cache is saved without root.
      - name: Prepare the cache for saving
        run: |
          sudo chown --recursive "$(id -u)" ~/.cache/quorate
          rm -rf ~/.cache/quorate/target/*/quorate* ~/.cache/quorate/target/*/build/quorate*

  advisories:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: make deny advisories

  macos-client:
    if: github.event_name != 'schedule'
    runs-on: macos-15
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v7
      - run: make client QUICK=1
