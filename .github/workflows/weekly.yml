name: Long tests

on:
  schedule:
    - cron: "43 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        # In two parts, because a job may take six hours.
        part: [qemu, not qemu]
    uses: ./.github/workflows/run.yml
    with:
      command: qemu-tests/long/run -m "long and ${{ matrix.part }}"
      cache: long
