# Runs a carrier's service by default, or a node. See docs/start/install.md, "In a container".

# Debian 13 with the Python of .python-version.
ARG BASE=docker.io/library/python:3.14-slim-trixie

FROM ${BASE} AS build
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates gcc libc6-dev libssl-dev
COPY requirements.lock /source/
RUN python3 -m venv /opt/ledgerd \
    && /opt/ledgerd/bin/pip install --no-cache-dir --require-hashes --only-binary :all: -r /source/requirements.lock
COPY . /source/
# pip succeeds even if the rules cannot be compiled, which would give a slow image.
RUN /opt/ledgerd/bin/pip install --no-cache-dir --no-deps --no-build-isolation /source \
    && /opt/ledgerd/bin/pip uninstall --yes cython \
    && /opt/ledgerd/bin/python -I -c 'from ledger import compiled; raise SystemExit(compiled.why_uncompiled() or 0)' \
    && install -m 755 /source/scripts/packaging/ledgerd-container /opt/ledgerd/bin/

FROM ${BASE}
# Any user ID may write to the volume, because platforms choose their own. What ledgerd creates there is private.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates fonts-dejavu-core libstdc++6 passwd tzdata \
    && rm -r /var/lib/apt/lists/* \
    && groupadd --gid 10001 ledgerd \
    && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/ledgerd ledgerd \
    && install -d -o ledgerd -g ledgerd -m 1777 /var/lib/ledgerd
COPY --from=build /opt/ledgerd /opt/ledgerd
ENV PATH=/opt/ledgerd/bin:/usr/local/bin:/usr/bin:/bin LANG=C.UTF-8 HOME=/var/lib/ledgerd LEDGERD_HOME=/var/lib/ledgerd/carrier
USER 10001:10001
WORKDIR /var/lib/ledgerd
VOLUME /var/lib/ledgerd
# 9090: partners (TLS). 8080: web interface and API. 8090: CDRs from your platform.
EXPOSE 9090 8080 8090
HEALTHCHECK --interval=30s --timeout=15s --start-period=2m CMD ["ledgerd-container", "health"]
CMD ["ledgerd-container", "start"]
