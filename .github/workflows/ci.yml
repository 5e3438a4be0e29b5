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
    # Debian 12. The host tests create namespaces, and Docker Engines whose data cannot be on an overlay.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns host --volume /var/lib/docker --volume /var/tmp --volume /tmp
    steps:
      - uses: actions/checkout@v4
      - run: make ci

  advisories:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: make deny advisories

  macos-client:
    if: github.event_name != 'schedule'
    runs-on: macos-15
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v4
      - run: make client QUICK=1
