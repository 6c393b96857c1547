name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    # The tests install Debian packages, and the programs need a C library as new as the one that they are built with.
    container:
      image: rust:1.95-bookworm
      # Tests mount small disks, and filter packets.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          cache-dependency-path: tests/etcd/clients/go/go.sum
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # A release is built from scratch.
      - if: github.ref_type != 'tag'
        uses: Swatinem/rust-cache@v2
      - run: git config --global --add safe.directory "$PWD" && .ci/run
      - if: github.ref_type == 'tag'
        run: make dist && test "axon ${GITHUB_REF_NAME#v}" = "$(target/lto/axon --version)"
      - if: github.ref_type == 'tag'
        uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist

  release:
    if: github.ref_type == 'tag'
    needs: test
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --generate-notes ./*
        env:
          GH_TOKEN: ${{ github.token }}
