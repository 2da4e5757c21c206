# Checked with actionlint. This workflow has not run on GitHub.
name: long
on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  long:
    strategy:
      fail-fast: false
      # GitHub ends a job after six hours, so the tier is divided by the parts of test/tools/tiers/tiers.ts.
      matrix:
        part: [background, serial, parallel]
    runs-on: ubuntu-24.04
    # The tests extract Debian packages, and create network namespaces and containers.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --cgroupns=host --volume /tmp
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        # The upgrade test builds the previous release from the history.
        with: { fetch-depth: 0 }
      - uses: actions/setup-node@v5
        with: { node-version: 24, cache: npm }
      - run: >-
          apt-get update && apt-get install --yes --no-install-recommends buildah chromium dataset-fashion-mnist
          fortunes iproute2 mmdebstrap openssl python3-pip python3-venv tinyproxy-bin
      - uses: mamba-org/setup-micromamba@v2
        with: { micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none }
      - run: npm ci
      - run: npx hayate install cpu && npm run bench -- stock-setup
      - run: npm run test:long -- --parts=${{ matrix.part }}
