#!/bin/sh
# Applies the kustomization in the current directory, and then replaces the outdated pods one at a time.
# It is safe to interrupt, and to run again. See docs/operations/containers.md.
#
# Usage: sh ../apply.sh [SECONDS]    SECONDS limits each wait. The default is 600.
set -eu
timeout=${1:-600}

fail() {
    echo "error: $*" >&2
    exit 1
}

# rendered KIND FIELD: prints a field of the object named raftify, as it would be applied.
rendered() {
    kubectl create --kustomize . --dry-run=client \
        --output "go-template={{if and (eq .kind \"$1\") (eq .metadata.name \"raftify\")}}{{$2}}{{end}}"
}

kube() { kubectl --namespace "$namespace" "$@"; }

# wait_until DESCRIPTION COMMAND...: repeats a command until it succeeds, and shows each new reason why it fails.
wait_until() {
    description=$1 deadline=$(($(date +%s) + timeout)) shown=
    shift
    echo "waiting until $description"
    until reason=$("$@" 2>&1); do
        [ "$reason" = "$shown" ] || printf '%s\n' "$reason" >&2
        shown=$reason
        [ "$(date +%s)" -lt "$deadline" ] ||
            fail "stopped after waiting $timeout s until $description; see kubectl get pods and kubectl logs, fix the cause, and run this script again"
        sleep 2
    done
}

# pods SELECTOR: prints a line such as "raftify-0 True" for each pod, with its readiness.
pods() {
    kube get pods --selector "app=raftify,$1" \
        --output 'jsonpath={range .items[*]}{.metadata.name} {.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}'
}

is_healthy() { kube exec raftify-0 -- raftify_cli health --output table; }

is_updated() { pods "controller-revision-hash=$revision" | grep -qx "$1 True"; }

# Unlike a deletion, an eviction respects the disruption budget.
evict() {
    echo "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"}}" |
        kube create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" --filename -
}

# The budget alone is not enough, because a pod still counts as ready for a while after its node has failed.
evict_if_healthy() { is_healthy && evict "$1"; }

namespace=$(rendered StatefulSet .metadata.namespace)
replicas=$(rendered StatefulSet .spec.replicas)
min_available=$(rendered PodDisruptionBudget .spec.minAvailable)
peers=$(rendered ConfigMap .data.RAFTIFY_SERVE_PEERS)
peer_count=$(echo "$peers" | tr , '\n' | grep -c = || true)
[ "$peer_count" = "$replicas" ] ||
    fail "nothing was applied: there are $replicas replicas, but RAFTIFY_SERVE_PEERS lists $peer_count nodes; list one for each pod"
[ "$min_available" = $((replicas - 1)) ] ||
    fail "nothing was applied: there are $replicas replicas, but minAvailable is $min_available; set it to $((replicas - 1))"

# A node with certificates cannot connect to one with a secret, so the pods cannot change over one at a time.
former_volumes=$(kube get statefulset/raftify --ignore-not-found --output 'jsonpath={.spec.template.spec.volumes[*].name}')
if echo "$former_volumes" | grep -qw tls && ! rendered StatefulSet .spec.template.spec.volumes | grep -qw name:tls; then
    fail "nothing was applied: the running nodes use certificates; keep them with the component ../certificates, as docs/guides/certificates.md shows"
fi

# The budget still shows the former size after a `kubectl scale`.
former_min_available=$(kube get poddisruptionbudget/raftify --ignore-not-found --output 'jsonpath={.spec.minAvailable}')
former_replicas=$(kube get statefulset/raftify --ignore-not-found --output 'jsonpath={.spec.replicas}')
if [ "$min_available" -lt "${former_min_available:-0}" ] || [ "$replicas" -lt "${former_replicas:-0}" ]; then
    members=$(kube exec raftify-0 -- raftify_cli member list --output json) ||
        fail "nothing was applied: scaling down needs the list of members; start raftify-0 and a majority first"
    for number in $(echo "$members" | grep -o '"raftify-[0-9]*\.' | tr -cd '0-9\n'); do
        [ "$number" -lt "$replicas" ] ||
            fail "nothing was applied: raftify-$number is still a member; remove it first with raftify_cli member remove"
    done
fi

kubectl apply --kustomize .
generation=$(kube get statefulset/raftify --output 'jsonpath={.metadata.generation}')
kube wait statefulset/raftify --timeout "${timeout}s" --for "jsonpath={.status.observedGeneration}=$generation"
revision=$(kube get statefulset/raftify --output 'jsonpath={.status.updateRevision}')

while :; do
    outdated=$(pods "controller-revision-hash!=$revision")
    [ -n "$outdated" ] || break
    # A pod that is already down goes first, because the update may be what repairs it.
    pod=$(echo "$outdated" | awk '$2 != "True" { print $1; exit }')
    if [ -n "$pod" ]; then
        wait_until "$pod, which is not ready, can be evicted" evict "$pod"
    else
        pod=$(echo "$outdated" | awk 'END { print $1 }')
        wait_until "the cluster is healthy and $pod can be evicted" evict_if_healthy "$pod"
    fi
    wait_until "the new $pod is ready" is_updated "$pod"
done
wait_until "the cluster is healthy" is_healthy
echo "all pods are up to date"
