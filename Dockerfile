# An image of one node, which is alone or one of several: docker build --tag dengine:0.3.0 .
#
# It compiles dengine, which takes some minutes. --build-arg PACKAGE=dist/NAME.whl installs a wheel that
# `make wheels` left there; it has to be one for the Python of BASE. Settings of the node come from
# /etc/dengine/node.toml, and before it from the environment: DENGINE__SECTION__KEY.
ARG BASE=python:3.13-slim-bookworm

FROM ${BASE} AS build
ARG PACKAGE=.
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev
WORKDIR /src
COPY . .
RUN python3 -m venv /opt/dengine \
    && /opt/dengine/bin/pip install --no-cache-dir --disable-pip-version-check "${PACKAGE}" \
    && /opt/dengine/bin/pip uninstall --yes pip

FROM ${BASE}
COPY --from=build /opt/dengine /opt/dengine
COPY config/container.toml /etc/dengine/node.toml
RUN groupadd --gid 10001 dengine \
    && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/dengine dengine \
    && install --directory --owner=10001 --group=10001 --mode=750 /var/lib/dengine
# The second one is for commands in the container, such as `dengine status` and `dengine backup`.
ENV PATH=/opt/dengine/bin:$PATH \
    DENGINE_HEALTH=http://127.0.0.1:10001
USER 10001:10001
WORKDIR /var/lib/dengine
VOLUME /var/lib/dengine
# HTTP, Raft, health
EXPOSE 8081 9081 10001
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["dengine", "status"]
ENTRYPOINT ["dengine"]
CMD ["serve", "--config-path", "/etc/dengine/node.toml"]
