# One image for nodes, the Kubernetes controller, backups, the archiver and Kafka workers. Needs BuildKit or Buildah.
#   From source:    docker build --tag REGISTRY/stoa:0.1.0 --build-arg STOA_COMMIT=$(git rev-parse --short=9 HEAD) .
#   From a release: docker build --tag REGISTRY/stoa:0.1.0 --build-context packages=target/packages .
# For both architectures, add --platform linux/amd64,linux/arm64. The packages must then include those of both.

FROM docker.io/library/rust:1.100-bookworm AS rust

# The same Python and C library as the final image, with compilers.
FROM docker.io/library/python:3.14-bookworm AS build
COPY --from=rust /usr/local/cargo /usr/local/cargo
COPY --from=rust /usr/local/rustup /usr/local/rustup
ENV CARGO_HOME=/usr/local/cargo RUSTUP_HOME=/usr/local/rustup CARGO_TARGET_DIR=/target PATH=/usr/local/cargo/bin:$PATH
WORKDIR /src
COPY . .
ARG STOA_COMMIT
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    deploy/packaging/compile && deploy/packaging/assemble archive wheels && rm -rf /target

FROM scratch AS packages
COPY --from=build /src/target/packages /

FROM docker.io/library/python:3.14-slim-bookworm AS runtime
# The native `stoa` replaces the Python package's launcher.
RUN --mount=type=bind,from=packages,target=/mnt \
    pip install --no-cache-dir --only-binary :all: --constraint /mnt/constraints.txt \
      "$(ls /mnt/stoa-*_"$(uname -m)".whl)[offline]" \
    && tar --extract --file /mnt/stoa-*-linux-"$(uname -m)".tar.gz --directory /tmp \
    && cd /tmp/stoa-* \
    && install ./stoa ./stoa-ingest ./stoa-controller /usr/local/bin \
    && install -D --mode 644 LICENSE /usr/share/doc/stoa/copyright \
    && install --mode 644 THIRD-PARTY-LICENSES.txt /usr/share/doc/stoa \
    && rm -r /tmp/stoa-*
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
USER 10001:10001
WORKDIR /var/lib/stoa
RUN stoa --version && stoa-ingest --version && stoa-controller --version && python3 -c 'import stoa.offline'
EXPOSE 7001/tcp 7001/udp 8080/tcp
ENTRYPOINT ["stoa"]
