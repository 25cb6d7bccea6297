# One image for nodes, the Kubernetes controller, backups, the archiver and Kafka workers. Needs BuildKit or Buildah.
#   docker build --tag REGISTRY/stoa:0.1.0 .

FROM docker.io/library/rust:1.95-bookworm AS rust

# The same Python and C library as the final image, with compilers.
FROM docker.io/library/python:3.11-bookworm AS build
COPY --from=rust /usr/local/cargo /usr/local/cargo
COPY --from=rust /usr/local/rustup /usr/local/rustup
ENV CARGO_HOME=/usr/local/cargo RUSTUP_HOME=/usr/local/rustup CARGO_TARGET_DIR=/target PATH=/usr/local/cargo/bin:$PATH
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    cargo build --release --locked --package stoa \
    && cargo build --release --locked --manifest-path connectors/kafka/Cargo.toml \
    && cargo build --release --locked --package stoa-controller \
    && install -D --target-directory /out/bin /target/release/stoa /target/release/stoa-ingest /target/release/stoa-controller \
    && pip install --no-cache-dir --constraint python/requirements.txt maturin \
    && STOA_PROGRAM=/out/bin/stoa maturin build --release --locked --manifest-path python/Cargo.toml --out /out \
    && cp python/requirements.txt /out/constraints.txt

FROM docker.io/library/python:3.11-slim-bookworm
# The native `stoa` replaces the Python package's launcher.
RUN --mount=from=build,source=/out,target=/out \
    pip install --no-cache-dir --constraint /out/constraints.txt "$(ls /out/stoa-*.whl)[offline]" \
    && install /out/bin/* /usr/local/bin
# The chart's node.lowLatencyCapabilities runs a copy, because a file with capabilities cannot start in a container that
# lacks them. That option has to allow privilege escalation, so no setuid or setgid program may remain.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends libcap2-bin \
    && rm -rf /var/lib/apt/lists/* \
    && install -D /usr/local/bin/stoa /usr/local/libexec/stoa \
    && setcap cap_ipc_lock,cap_sys_nice=ep /usr/local/libexec/stoa \
    && find / -xdev -type f -perm /6000 -exec chmod ug-s {} + \
    && groupadd --gid 10001 stoa \
    && useradd --no-log-init --uid 10001 --gid stoa --home-dir /var/lib/stoa stoa \
    && install --directory --owner stoa --group stoa /var/lib/stoa
COPY LICENSE /usr/share/doc/stoa/copyright
USER 10001:10001
WORKDIR /var/lib/stoa
RUN stoa --version && stoa-ingest --version && python3 -c 'import stoa.offline'
EXPOSE 7001/tcp 7001/udp 8080/tcp
ENTRYPOINT ["stoa"]
