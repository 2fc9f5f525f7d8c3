# The image of kvcore; docs/containers.md describes it. Both bases must be the same release of Debian.
ARG BUILD_IMAGE=rust:1.100-bookworm
ARG BASE_IMAGE=debian:bookworm-slim

# Needs Rust 1.100 or later, a C compiler, git for the crate glommio, and perl and make for OpenSSL. Rust's slim images lack the last three.
FROM ${BUILD_IMAGE} AS build
WORKDIR /source
COPY . .
RUN for tool in cargo cc git perl make; do command -v $tool || { echo "BUILD_IMAGE lacks $tool" >&2; exit 1; }; done
RUN cargo build --release --locked --bin kvcore && cp target/release/kvcore /kvcore

# --build-context binary=DIRECTORY replaces this stage by a directory with a file kvcore.
FROM scratch AS binary
COPY --from=build /kvcore /kvcore

FROM ${BASE_IMAGE}
# redis-tools brings the libssl that kvcore links. The certificates are for an archive in S3.
# 999 owns the volumes of the official Redis image. The directories are open to all, because the container may run as any user.
RUN groupadd --gid 999 kvcore && useradd --uid 999 --gid 999 --home-dir /data --shell /usr/sbin/nologin kvcore \
    && apt-get update && apt-get install --yes --no-install-recommends ca-certificates redis-tools \
    && rm -rf /var/lib/apt/lists/* /var/cache/apt/* /usr/bin/redis-check-* \
    && install -d -o 999 -g 999 -m 777 /data \
    && for product in redis valkey; do \
        install -d -o 999 -g 999 -m 777 /bitnami/$product/data /opt/bitnami/$product/etc /opt/bitnami/$product/tmp \
            /opt/bitnami/$product/logs /opt/bitnami/$product-sentinel/etc \
        && mkdir -p /opt/bitnami/scripts/$product \
        && for name in run entrypoint; do ln -s /usr/local/bin/kvcore-entry /opt/bitnami/scripts/$product/$name.sh; done \
        && for name in server sentinel check-aof check-rdb; do ln -s kvcore /usr/local/bin/$product-$name; done || exit; \
    done \
    && for name in cli benchmark; do ln -s /usr/bin/redis-$name /usr/local/bin/valkey-$name; done \
    && for path in /run.sh /entrypoint.sh /usr/local/bin/docker-entrypoint.sh; do ln -s /usr/local/bin/kvcore-entry $path; done \
    && find / -xdev -type f -perm /6000 -exec chmod ug-s {} +
COPY --chmod=755 packaging/image/kvcore-entry packaging/image/kvcore-health /usr/local/bin/
COPY --chmod=644 NOTICE LICENSE-MIT LICENSE-APACHE /usr/local/share/doc/kvcore/
COPY --from=binary --chmod=755 /kvcore /usr/local/bin/kvcore

LABEL org.opencontainers.image.title=kvcore org.opencontainers.image.licenses="MIT OR Apache-2.0"
# Has kvcore read the image's variables, also if a shell or a pod's command starts it.
ENV KVCORE_IMAGE=yes
USER 999:999
VOLUME /data
WORKDIR /data
EXPOSE 6379
# Failures do not count in the start period, in which a node may be loading.
HEALTHCHECK --interval=10s --timeout=5s --start-period=10m CMD ["kvcore-health"]
ENTRYPOINT ["kvcore-entry"]
CMD ["kvcore"]
