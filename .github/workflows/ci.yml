name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # The steps of .ci/run that boot no machine, and a build.
  unprivileged:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: lint, command: make lint type docs }
          - { name: test, command: .ci/as-user make test }
          - { name: test-etcd, command: .ci/as-user make test-etcd }
          - { name: build, command: .ci/as-user sh -c 'make build release RELEASE=build/out && dist/nodeup --version' }
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # The compatibility tests read the released commits.
          persist-credentials: false
      - run: .github/in-debian ${{ matrix.command }}

  # Booted machines need a Debian 12 host with root, loop devices and cgroups, which a container does not provide. Set
  # the repository variable FULL_CI_RUNNER to the label of a disposable runner that has sudo and micromamba. Pull
  # requests never run there.
  full:
    if: vars.FULL_CI_RUNNER != '' && github.event_name != 'pull_request'
    runs-on: ${{ vars.FULL_CI_RUNNER }}
    timeout-minutes: 75
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0
          persist-credentials: false
      # git refuses to run as root in another user's checkout, so root gets a copy.
      - run: |
          sudo cp -R . /root/src
          sudo env PATH="$PATH" /root/src/.ci/run
