name: Install the tools
description: Installs the tools that .ci/run and ops/test-long expect, and restores the compiled dependencies.

runs:
  using: composite
  steps:
    - name: Install the Rust version of Cargo.toml
      shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
        echo "RUSTUP_TOOLCHAIN=$version" >>"$GITHUB_ENV"
    - uses: Swatinem/rust-cache@v2
      with:
        cache-on-failure: true
        save-if: ${{ github.ref == 'refs/heads/main' }}
    - uses: actions/setup-python@v6
      with: {python-version: "3.11"}
    - uses: actions/setup-node@v5
      with: {node-version: 26, cache: npm, cache-dependency-path: "**/package-lock.json"}
    - uses: mamba-org/setup-micromamba@v2
      with: {init-shell: none}
    - name: Let the tests create network namespaces
      shell: bash
      run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
