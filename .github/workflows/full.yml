# All stages of .ci/run. It needs root, loop devices and network namespaces on Debian.
name: Full

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    runs-on: ubuntu-24.04
    container:
      image: python:3.11-bookworm
      options: --privileged --init --volume /dev:/dev
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # the previous release is built from the history
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: "20"
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run full
