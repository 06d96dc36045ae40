# One Roost node. docs/setup/installing.md says how to build and run the image.
FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo xtask package

FROM debian:bookworm-slim
# Debian's archive keeps only current versions, so a pinned one would break the build.
# hadolint ignore=DL3008
RUN --mount=from=build,source=/src/target/dist,target=/dist \
    groupadd --gid 5000 roost \
    && useradd --uid 5000 --gid roost --home-dir /var/lib/roost --shell /usr/sbin/nologin roost \
    && apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates tini /dist/roost_*.deb \
    && rm -rf /var/lib/apt/lists/* \
    && install -d -o roost -g roost -m 0700 /srv/mail /var/lib/roost

VOLUME ["/srv/mail", "/var/lib/roost"]
# The node starts as root to bind its ports and read its keys, and then switches to node.run_as.
ENTRYPOINT ["tini", "--", "roost"]
CMD ["serve"]
