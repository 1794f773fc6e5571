name: Tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: tests-${{ github.head_ref && github.ref || github.sha }}
  cancel-in-progress: true

jobs:
  all:
    uses: ./.github/workflows/run.yml
    with:
      command: qemu-tests/all
      cache: tests
