# An image of one node: docker build -f ops/Dockerfile -t proffer .
# To pin the build's base, pass --build-arg RUST_IMAGE=rust:1.100-trixie@sha256:DIGEST. The release workflow does so.
ARG RUST_IMAGE=rust:1.100-trixie
FROM ${RUST_IMAGE} AS build
# Debian's mirrors drop a version once it is replaced, so pinned versions would break the build.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends cmake jq musl-tools python3 \
    && rustup target add "$(uname -m)-unknown-linux-musl" && rustup component add llvm-tools \
    && cargo install --locked cargo-deny@0.19.0
WORKDIR /source
COPY . .
# The caches keep downloaded and compiled dependencies between builds. The second pass of ops/build depends on a new profile, and always compiles.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target,sharing=locked \
    target=$(uname -m)-unknown-linux-musl \
    && ops/build "$target" \
    && ops/licenses "$target" >THIRD-PARTY-LICENSES \
    && cp target/dist/proffer / && mkdir /empty

FROM scratch
LABEL org.opencontainers.image.title=Proffer org.opencontainers.image.version=0.2.0-dev org.opencontainers.image.licenses=Apache-2.0
COPY --from=build /source/LICENSE /source/NOTICE /source/THIRD-PARTY-LICENSES /usr/share/doc/proffer/
# Exports to S3 and to webhooks verify their servers with the public authorities.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /usr/share/doc/ca-certificates/copyright /usr/share/doc/ca-certificates/
COPY --from=build /proffer /usr/bin/proffer
COPY --from=build --chown=65532:65532 /empty /data
# An import of history sorts its lines in temporary files.
COPY --from=build --chown=65532:65532 /empty /tmp
USER 65532:65532
VOLUME /data
# The node creates its private data directory here. Setting the option `data` instead would conflict with --ephemeral.
WORKDIR /data
ENV PROFFER_LISTEN=0.0.0.0:7070
EXPOSE 7070 7170
# With TLS or another port, set PROFFER_URL and PROFFER_CA for this check.
HEALTHCHECK --interval=10s --timeout=5s --start-period=5m CMD ["/usr/bin/proffer", "ready"]
ENTRYPOINT ["/usr/bin/proffer"]
CMD ["serve"]
