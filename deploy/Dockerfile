# Run `make dist` first, then from the repository root:
#   docker build -f deploy/Dockerfile -t localhost/raftify:local .
FROM python:3.13.7-slim-bookworm

COPY deploy/requirements.txt dist/release/raftify_ffi-*-manylinux*.whl /tmp/install/
RUN pip install --no-cache-dir --only-binary :all: -r /tmp/install/requirements.txt \
 && pip install --no-cache-dir --no-index --find-links /tmp/install raftify_ffi \
 && install -d -o 10001 -g 10001 /data

USER 10001:10001
WORKDIR /data
ENV RAFTIFY_SERVE_LOG_DIR=/data/logs
EXPOSE 7001 8001
ENTRYPOINT ["raftify_cli"]
CMD ["serve"]
