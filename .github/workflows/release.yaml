# A tag such as v0.2.0 publishes the packages, their checksums, the image and the Helm chart (docs/operations/install.md).
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  prepare:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.names.outputs.version }}
      image: ${{ steps.names.outputs.image }}
      base: ${{ steps.names.outputs.base }}
      rust: ${{ steps.names.outputs.rust }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - name: Check the tag, and pin the base image
        id: names
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          [[ $GITHUB_REF_NAME == "v$version" ]] || { echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has version $version."; exit 1; }
          base=$(sed -n 's/^ARG RUST_IMAGE=//p' ops/Dockerfile)
          digest=$(docker buildx imagetools inspect "$base" --format '{{json .Manifest}}' | jq --exit-status --raw-output .digest)
          {
            echo "version=$version"
            echo "image=ghcr.io/${GITHUB_REPOSITORY,,}"
            echo "base=${base%@*}@$digest"
            echo "rust=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
          } >>"$GITHUB_OUTPUT"

  # ops/build runs the binary that it optimizes, so each architecture builds on its own machine.
  package:
    needs: prepare
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    env:
      RUSTUP_TOOLCHAIN: ${{ needs.prepare.outputs.rust }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - name: Install the tools
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
          cargo install --locked cargo-deny@0.19.0
      - name: Build the package, and install it
        run: |
          ops/package
          read -r checksum package < <(sha256sum target/dist/proffer-*.tar.gz)
          ops/install "$package" "$checksum" "$RUNNER_TEMP/installed"
      - uses: actions/upload-artifact@v4
        with:
          name: package-${{ matrix.runner }}
          path: target/dist/proffer-*.tar.gz
          if-no-files-found: error

  image:
    needs: prepare
    strategy:
      matrix:
        include:
          - {runner: ubuntu-24.04, architecture: amd64}
          - {runner: ubuntu-24.04-arm, architecture: arm64}
    runs-on: ${{ matrix.runner }}
    permissions:
      contents: read
      packages: write
    env:
      TAG: ${{ needs.prepare.outputs.image }}:${{ needs.prepare.outputs.version }}-${{ matrix.architecture }}
      BASE: ${{ needs.prepare.outputs.base }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - name: Build the image
        run: |
          docker build --file ops/Dockerfile --tag "$TAG" --build-arg "RUST_IMAGE=$BASE" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --label "org.opencontainers.image.revision=$GITHUB_SHA" .
      - name: Start three nodes from the image
        run: |
          docker tag "$TAG" proffer
          docker compose --file ops/compose.yaml up --no-build --wait --wait-timeout 120
          docker compose --file ops/compose.yaml exec -T node-1 /usr/bin/proffer cluster wait --nodes 3 --timeout 120
      - name: Push the image
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$TAG"

  publish:
    needs: [prepare, package, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      VERSION: ${{ needs.prepare.outputs.version }}
      IMAGE: ${{ needs.prepare.outputs.image }}
      BASE: ${{ needs.prepare.outputs.base }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v5
        with: {pattern: package-*, path: release, merge-multiple: true}
      - name: Package the chart, and write the checksums
        run: |
          sed -i "s|^  repository: \"\"$|  repository: $IMAGE|" ops/helm/proffer/values.yaml
          helm template offers ops/helm/proffer >/dev/null
          helm package ops/helm/proffer --destination release
          cp ops/install ops/proffer.service release
          cd release
          checksums=$(sha256sum -- *)
          echo "$checksums" >SHA256SUMS
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker buildx imagetools create --tag "$IMAGE:$VERSION" "$IMAGE:$VERSION-amd64" "$IMAGE:$VERSION-arm64"
          gh release create "$GITHUB_REF_NAME" release/* --verify-tag --title "Proffer $VERSION" \
            --notes "CHANGELOG.md lists the changes. The image is \`$IMAGE:$VERSION\`, built with \`$BASE\`."
