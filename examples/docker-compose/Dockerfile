# One image for servers and clients. It has the directories, variables and commands of Consul's
# official image; registry/cli/container.py describes them.

# The sources and the tools of the build stay in this stage.
FROM python:3.14-slim AS build

RUN { apt-get update && apt-get install --yes --no-install-recommends binutils; } \
    || echo "no Debian mirror answers: the libraries keep their debug symbols"

# With our own plugins, but without the client for applications.
COPY . /src
RUN rm -r /src/plugins/registry-agent-client \
    && pip install --no-cache-dir --prefix=/install --constraint /src/constraints.txt \
        /src /src/plugins/*/ \
    && install -m 755 /src/examples/docker-compose/docker-entrypoint.sh /install/bin/

# Debug symbols are a quarter of what pip has installed.
RUN if command -v strip; then find /install -name '*.so' -exec strip --strip-unneeded {} +; fi

FROM python:3.14-slim

# The official image has curl, jq and wget too, and health checks of containers and services use
# them. The plugin registry-git runs git and ssh. An agent without that plugin's settings needs none
# of them, so the build continues if no Debian mirror is reachable.
RUN { apt-get update \
        && apt-get install --yes --no-install-recommends curl git jq openssh-client wget \
        && rm -rf /var/lib/apt/lists/*; } \
    || echo "no Debian mirror answers: the image is built without curl, git, jq, ssh and wget"

COPY --from=build /install /usr/local

# The base image has no bytecode of the standard library, and the user consul cannot write any. The
# import writes it for the modules that an agent loads.
# The user has the ids of the official image, which cannot start on a volume with other owners.
RUN python3 -c 'import registry.agent.process.main, registry.cli.container, registry.cli.main' \
    && ln -s /usr/local/bin/registry /bin/consul \
    && groupadd --gid 1000 consul \
    && useradd --system --uid 100 --gid consul --home-dir /consul --no-create-home consul \
    && mkdir -p /consul/data /consul/config \
    && chown -R consul:consul /consul

# With this variable, an agent that replaces the entry point gets the container's settings too.
ENV REGISTRY_IMAGE_CONFIG_DIR=/consul/config
VOLUME /consul/data
EXPOSE 8300 8301 8301/udp 8302 8302/udp 8500 8600 8600/udp
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["agent", "-dev", "-client=0.0.0.0"]
