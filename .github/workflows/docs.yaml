# Builds the documentation site and checks its links (docs/README.md).
# To publish it from main, choose GitHub Actions as the source of GitHub Pages, and set the repository variable PUBLISH_DOCS to true.
name: docs

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: docs-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
        with: {init-shell: none}
      - run: ops/test-long docs
      - uses: actions/upload-pages-artifact@v4
        with: {path: target/docs/site}

  publish:
    if: github.event_name == 'push' && vars.PUBLISH_DOCS == 'true'
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - uses: actions/deploy-pages@v4
        id: deployment
