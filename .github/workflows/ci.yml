# This workflow has never been run on GitHub. It has only been checked with actionlint.
# It calls the same make targets as .ci/run, and the rest of test-all. Each job begins on a clean checkout, and installs what it needs.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        target: [lint, demo, docs, test, test-long, coverage, part-costly, part-tools, test-variants]
    # The tests are known to work on Debian, which has User-Mode Linux. They create namespaces and mounts, so they need privileges.
    # User-Mode Linux keeps its memory in /dev/shm, and must be able to execute it.
    container:
      image: python:3.14-bookworm
      options: --privileged --init --tmpfs /dev/shm:rw,exec,size=4g
    steps:
      - name: Install what a clone and make need
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates curl git jq make
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Let git read a checkout that belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make ${{ matrix.target }} </dev/null

  # A newcomer's first two commands, as an ordinary user with sudo on the runner's own kernel.
  ubuntu:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make demo </dev/null
      # With CI set, the few tests that need root would fail instead of being skipped. The kernel tests must still run.
      - run: CI=false make test ARGS=--kernel-required </dev/null

  # Its programs and its libraries, on the runner's kernel.
  almalinux:
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Start AlmaLinux 9, which cannot load the runner's modules
        run: |
          sudo modprobe ip_vs
          docker run --detach --name alma --privileged --init --volume "$PWD:/checkout:ro" --workdir /src almalinux:9 sleep infinity
          docker exec alma cp -r /checkout/. /src
      - name: Install what the manual names, and what a server has but the image lacks
        run: |
          docker exec alma dnf install -y gcc python3.14-devel libnl3-devel openssl-devel nftables
          docker exec alma dnf install -y git make kmod iproute iptables-nft ipvsadm procps-ng util-linux
      - name: Install with pip
        run: docker exec alma sh -ec 'python3.14 -m venv /opt/minuteman; /opt/minuteman/bin/pip install ".[daemon]"; /opt/minuteman/bin/minuteman ipvs list'
      - run: docker exec alma make demo
      - run: docker exec alma make test ARGS=--kernel-required
