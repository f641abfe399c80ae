# From the repository root:
#   docker build -f deploy/Dockerfile -t localhost/raftify:local .
#   docker build -f deploy/Dockerfile -t localhost/raftify:django --target django .
FROM rust:1.100.1-slim-bookworm AS rust

FROM python:3.15.1-bookworm AS wheel
COPY --from=rust /usr/local/cargo /usr/local/cargo
COPY --from=rust /usr/local/rustup /usr/local/rustup
ENV CARGO_HOME=/usr/local/cargo RUSTUP_HOME=/usr/local/rustup PATH=/usr/local/cargo/bin:$PATH
COPY . /src
RUN pip wheel --no-deps --wheel-dir /wheels /src

FROM python:3.15.1-slim-bookworm AS node
COPY deploy/requirements.txt /tmp/install/
COPY --from=wheel /wheels /tmp/install/
RUN pip install --no-cache-dir --only-binary :all: -r /tmp/install/requirements.txt \
 && pip install --no-cache-dir --no-index --find-links /tmp/install raftify_ffi \
 && rm -r /tmp/install \
 && install -d -o 10001 -g 10001 /data
USER 10001:10001
WORKDIR /data
ENV RAFTIFY_SERVE_LOG_DIR=/data/logs
EXPOSE 7001 8001
ENTRYPOINT ["raftify_cli"]
CMD ["serve"]

# An SQL node with Django's functions. It can also run a site and its task worker.
FROM node AS django
USER root
COPY deploy/django/requirements.txt /tmp/install/django.txt
RUN pip install --no-cache-dir --only-binary :all: -r /tmp/install/django.txt \
 && rm -r /tmp/install
USER 10001:10001
ENV RAFTIFY_SERVE_SQL=true RAFTIFY_SERVE_ON_CONNECT=raftify_ffi.contrib.django.db:add_functions

# The last stage is the default target.
FROM node
