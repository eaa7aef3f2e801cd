# Runs the long tests every night, and on request (docs/testing.md).
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      parts:
        description: Parts of ops/test-long, separated by spaces
        default: all

permissions:
  contents: read

jobs:
  long:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: ./.github/actions/tools
      - name: Run the parts
        env:
          PARTS: ${{ inputs.parts || 'all' }}
        run: xargs ops/test-long <<<"$PARTS"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: failures
          path: |
            target/chaos
            */proptest-regressions
            tests/oracle/tests/proptest-regressions
          if-no-files-found: ignore
