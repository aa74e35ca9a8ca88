# From the root of a checkout: docker build . -f cluster/container/Dockerfile -t raftkv
# The wheel gets its version from git, which this stage alone contains.
FROM python:3.14-slim AS wheel
RUN apt-get update && apt-get install --yes --no-install-recommends git
WORKDIR /src
COPY . .
# The copies have new inodes. Until git has compared their contents, they count as changed.
RUN if [ -d .git ]; then git update-index -q --refresh; fi
RUN pip wheel --no-cache-dir --no-deps --wheel-dir /wheels .

FROM python:3.14-slim AS build
WORKDIR /wheels
COPY --from=wheel /wheels /src/raftkv/install/server.lock ./
# Install the pinned versions.
RUN sed -n 's/^\([a-z][a-z0-9-]*==[^ ;]*\).*/\1/p' server.lock > constraints.txt \
    && python -m venv /opt/raftkv \
    && /opt/raftkv/bin/pip install --no-cache-dir --constraint constraints.txt "$(echo ./raftkv-*.whl)[server]"

FROM python:3.14-slim
# The base image has no bytecode, so every start and health check would compile the standard library.
RUN python -m compileall -q -x '/(site-packages|tests?)/' "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
COPY --from=build /opt/raftkv /opt/raftkv
# Scripts that call etcd or etcdctl run raftkv.
RUN printf '#!/bin/sh\nexec /opt/raftkv/bin/raftkv serve "$@"\n' > /usr/local/bin/etcd \
    && printf '#!/bin/sh\nexec /opt/raftkv/bin/raftkv "$@"\n' > /usr/local/bin/etcdctl \
    && chmod 755 /usr/local/bin/etcd /usr/local/bin/etcdctl \
    && useradd --uid 10001 --no-create-home --shell /usr/sbin/nologin raftkv \
    && install -d -o raftkv -g raftkv -m 700 /var/lib/raftkv
# Defaults use etcd's variables, because RAFTKV_* would override a user's ETCD_*.
# With ETCD_INSECURE=false, a node needs RAFTKV_SECRET_FILE, RAFTKV_SECRET or its own certificates.
ENV PATH=/opt/raftkv/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    ETCD_INSECURE=false \
    ETCD_DATA_DIR=/var/lib/raftkv/data \
    ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 \
    ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380
USER 10001:10001
WORKDIR /var/lib/raftkv
VOLUME /var/lib/raftkv
EXPOSE 2379 2380
STOPSIGNAL SIGTERM
# The first check needs no login. The second one uses RAFTKV_LOGIN and the like, if the node refuses its own certificate.
HEALTHCHECK --interval=10s --timeout=10s --start-period=60s --retries=3 \
    CMD python -m raftkv.cli.serve.health_check || raftkv endpoint health
CMD ["raftkv", "serve"]
