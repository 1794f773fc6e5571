# Runs one command as root on Debian 12. The test scripts install the rest.
name: Run a command

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      cache:
        description: The name of the cache, which jobs with the same needs share.
        type: string
        required: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ${{ vars.RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 360
    container:
      image: rust:1.100.1-bookworm
      # The tests create namespaces, cgroups and loop devices. Their data needs a real file system.
      options: --privileged --init --cgroupns=host --volume /dev:/dev --volume /tmp
    env:
      # A newer compiler has new lints, so it is updated by a commit.
      RUSTUP_TOOLCHAIN: 1.100.1
      XDG_CACHE_HOME: /var/cache
      CARGO_TARGET_DIR: /var/cache/trousseau/target
      CORPUS: /var/cache/trousseau/corpus
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The compatibility tests build earlier releases.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # Cargo's target directory is too large for this cache.
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry/cache
            /var/cache/trousseau/corpus
            /var/cache/trousseau/kernel
            /var/cache/trousseau/released
          key: ${{ inputs.cache }}-${{ github.run_id }}
          restore-keys: ${{ inputs.cache }}-
      - name: Prepare
        run: |
          git config --global --add safe.directory '*'
          rustup component add clippy rustfmt
          apt-get update -qq
      - name: ${{ inputs.command }}
        env:
          COMMAND: ${{ inputs.command }}
        run: bash -c "$COMMAND"
      - name: Keep the inputs that a fuzzer has found
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failing-inputs
          path: /var/cache/trousseau/target/qemu-tests/fuzz/broken-*
          if-no-files-found: ignore
