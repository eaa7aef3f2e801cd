# An image of one node: docker build -f ops/Dockerfile -t proffer .
FROM rust:1.95-trixie AS build
RUN apt-get update && apt-get install --yes --no-install-recommends cmake jq musl-tools python3 \
    && rustup target add "$(uname -m)-unknown-linux-musl" && rustup component add llvm-tools
RUN cargo install --locked cargo-deny@0.19.0
WORKDIR /source
COPY . .
RUN target=$(uname -m)-unknown-linux-musl \
    && ops/build "$target" \
    && ops/licenses "$target" >THIRD-PARTY-LICENSES \
    && mv target/dist/proffer / && mkdir /data

FROM scratch
LABEL org.opencontainers.image.licenses=Apache-2.0
COPY --from=build /source/LICENSE /source/NOTICE /source/THIRD-PARTY-LICENSES /usr/share/doc/proffer/
COPY --from=build /proffer /usr/bin/proffer
COPY --from=build --chown=65532:65532 /data /data
USER 65532:65532
VOLUME /data
ENV PROFFER_LISTEN=0.0.0.0:7070 PROFFER_DATA=/data
EXPOSE 7070 7170
ENTRYPOINT ["/usr/bin/proffer"]
CMD ["serve"]
