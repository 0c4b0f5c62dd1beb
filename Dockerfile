# An image for one node, standalone or in a cluster: docker build --tag dengine:0.11.0 .
#
# The build compiles dengine. To skip that, pass --build-arg PACKAGE=dist/NAME.whl with a wheel from
# `make wheels` that matches the Python of BASE. The node reads its settings from
# /etc/dengine/node.toml; environment variables (DENGINE__SECTION__KEY) override them. It starts
# only once you have chosen who may use it; see "A single container" in docs/deploy.md.
ARG BASE=python:3.13-slim-bookworm

FROM ${BASE} AS build
ARG PACKAGE=.
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev libnghttp2-dev
WORKDIR /src
COPY . .
RUN python3 -m venv /opt/dengine \
    && /opt/dengine/bin/pip install --no-cache-dir --disable-pip-version-check "${PACKAGE}" \
    && /opt/dengine/bin/pip uninstall --yes pip

FROM ${BASE}
RUN apt-get update && apt-get install --yes --no-install-recommends libnghttp2-14 \
    && rm -rf /var/lib/apt/lists/*
COPY --from=build /opt/dengine /opt/dengine
COPY config/container.toml /etc/dengine/node.toml
RUN chmod -R a+rX /etc/dengine \
    && groupadd --gid 10001 dengine \
    && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/dengine dengine \
    && install --directory --owner=10001 --group=10001 --mode=750 /var/lib/dengine
# DENGINE_HEALTH is for commands run in the container, such as `dengine status` and `dengine backup`.
ENV PATH=/opt/dengine/bin:$PATH \
    DENGINE_HEALTH=127.0.0.1:10001
USER 10001:10001
WORKDIR /var/lib/dengine
VOLUME /var/lib/dengine
# HTTP, Raft, health
EXPOSE 8081 9081 10001
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["dengine", "status"]
ENTRYPOINT ["dengine"]
CMD ["serve", "--config-path", "/etc/dengine/node.toml"]
