#!/bin/sh
# Prints a new secret and its tokens, for the file .env that the Compose files read. See docs/operations/containers.md.
set -eu
RAFTIFY_SECRET=$(raftify_cli secret new)
export RAFTIFY_SECRET
admin=$(raftify_cli secret token admin)
client=$(raftify_cli secret token client)
printf '%s\n' "NODE_SECRET=$RAFTIFY_SECRET" "ADMIN_TOKEN=$admin" "CLIENT_TOKEN=$client"
