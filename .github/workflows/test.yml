# SPDX-License-Identifier: GPL-3.0-or-later
# The containers are not privileged, so `./dev test` skips the labs, and says so. `.ci/run` runs those, too.
name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  dev:
    name: ./dev ${{ matrix.command }} on ${{ matrix.suite }}
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        suite: [bookworm, trixie]
        command: [test, deb]
        include:
          - suite: trixie
            command: docs
    container:
      image: debian:${{ matrix.suite }}
      # Tests kill daemons, and process 1 has to reap their children.
      options: --init
    env:
      LANG: C.UTF-8
    steps:
      - name: Install what the checkout needs
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Let git read a clone that belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: ./dev ${{ matrix.command }}
