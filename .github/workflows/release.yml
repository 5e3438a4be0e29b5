# Makes a draft release from a tag. docs/releasing.md has the steps around it.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

env:
  TAG: ${{ github.ref_name }}

jobs:
  macos-client:
    strategy:
      matrix:
        target: [aarch64-apple-darwin, x86_64-apple-darwin]
    runs-on: macos-15
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v7
      - run: make client TARGET=${{ matrix.target }} OUT=clients
      - uses: actions/upload-artifact@v7
        with:
          name: client-${{ matrix.target }}
          path: clients

  build:
    needs: macos-client
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # The environment holds the key, so that only protected tags can use it.
    environment: release
    # Debian 12 gives the oldest supported glibc. The smoke test creates a network namespace.
    container:
      image: rust:1.100-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: client-*
          merge-multiple: true
          path: clients
      - run: make deny advisories
      - run: make release CLIENTS=clients OUT=release
        env:
          KEY_TEXT: ${{ secrets.RELEASE_KEY }}
          URL: ${{ github.server_url }}/${{ github.repository }}/releases/download
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: release

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: release
      - run: make publish OUT=release
        env:
          GH_TOKEN: ${{ github.token }}
