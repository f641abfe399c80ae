#!/bin/sh
# Starts nodes in the background: sh node.sh sql|kit ID...
cluster=$1
shift
mkdir -p logs
for id in "$@"; do
    raftify_cli serve --config "$cluster.toml" --id "$id" >>"logs/$cluster-$id.log" 2>&1 &
    echo $! >"logs/$cluster-$id.pid"
done
