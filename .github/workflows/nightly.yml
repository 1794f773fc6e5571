name: Fuzzers and simulation

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  fuzzers:
    uses: ./.github/workflows/run.yml
    with:
      command: qemu-tests/fuzz/run 300
      cache: fuzzers
  simulation:
    uses: ./.github/workflows/run.yml
    with:
      command: cargo run --locked --release -p simulation -- --for 60m
      cache: simulation
