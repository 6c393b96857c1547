name: Deep tests

on:
  schedule:
    # Twice a week, because GitHub evicts a cache that has not been used for seven days.
    - cron: "17 2 * * 1,4"
  workflow_dispatch:
    inputs:
      parts:
        description: The parts to run, separated by spaces. Leave empty to run all parts.
      seed:
        description: The AXON_TEST_SEED of an earlier run. Leave empty to use new seeds.

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: |
          parts=${PARTS:-$(make deep-parts) deny deploy-test}
          jq -nr --arg parts "$parts" '"parts=\([$parts | scan("[^ \n]+")])"' >>"$GITHUB_OUTPUT"
        env:
          PARTS: ${{ inputs.parts }}

  test:
    name: ${{ matrix.part }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-latest
    timeout-minutes: 120
    # The same container as in ci.yml. It includes Python, and the tests install the Debian packages that they need.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds an earlier revision.
          fetch-depth: 0
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          # Each part builds different modules, but all would use the same cache key.
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The parts share one cache to save space. It is saved by a part that needs both a debug and a release build.
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: deep
          cache-on-failure: true
          save-if: ${{ matrix.part == 'slow-tests' }}
      - run: git config --global --add safe.directory "$PWD" && make test-deep
        env:
          PARTS: ${{ matrix.part }}
          AXON_TEST_SEED: ${{ inputs.seed }}
