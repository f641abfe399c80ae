#!/bin/sh
# Starts nodes in the background: sh node.sh ID...
mkdir -p logs
for id in "$@"; do
    raftify_cli serve --config node.toml --id "$id" >>"logs/$id.log" 2>&1 &
    echo $! >"logs/$id.pid"
done
