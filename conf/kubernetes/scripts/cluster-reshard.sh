#!/bin/sh
# cluster-reshard.sh SHARDS: spreads the slots evenly over the first SHARDS shards, and forgets the empty nodes of removed pods.
# It may be run again after an interruption.
#
# Further variables: SHARD_PODS.
# shellcheck source-path=SCRIPTDIR source=pod.sh
. /etc/kvcore/pod.sh

refuse() {
    echo "$1" >&2
    exit 1
}

# shellcheck disable=SC2086 # a list of options
manage() {
    redis-cli $tls_options --cluster "$@"
}

# The known nodes, as: ORDINAL ID FLAGS SLOTS...
nodes() {
    ask_own cluster nodes | cut -d' ' -f1-3,9- | sed -E "s/^([^ ]+) [^ ]*,${POD_NAME%-*}-([0-9]+)\.[^ ]* /\2 \1 /"
}

case ${1:-} in
    '' | *[!0-9]* | 0*) refuse "usage: sh /etc/kvcore/cluster-reshard.sh SHARDS" ;;
esac
kept=$(($1 * SHARD_PODS))
[ "$kept" -le "$PODS" ] || refuse "This pod knows of $((PODS / SHARD_PODS)) shards. Raise cluster.shards, and wait for the rollout."

weights='' primaries=0
while read -r number id flags slots; do
    if [ "$number" -ge "$PODS" ]; then
        [ -z "$slots" ] || refuse "The removed pod ${POD_NAME%-*}-$number has slots. Raise cluster.shards again, and move them first."
        for host in $members; do
            ask "$host" 6379 cluster forget "$id" >/dev/null
        done
    elif [ "${flags#*master}" = "$flags" ]; then
        continue
    elif [ "$number" -ge "$kept" ]; then
        weights="$weights $id=0"
    else
        primaries=$((primaries + 1))
    fi
done <<END
$(nodes)
END
[ "$primaries" = "$1" ] || refuse "$1 shards have $primaries primaries. Wait until all pods have their place in the cluster."

# Closes a slot that an interrupted run has left open.
if manage check localhost:6379 | grep -q 'slots are open'; then
    manage fix localhost:6379 </dev/null || exit
fi
# shellcheck disable=SC2086 # a word for each node
manage rebalance localhost:6379 --cluster-use-empty-masters --cluster-threshold 0.01 ${weights:+--cluster-weight $weights} || exit
nodes | while read -r number _ _ slots; do
    [ "$number" -lt "$kept" ] || [ -z "$slots" ] || refuse "${POD_NAME%-*}-$number still has slots. Run this again."
done
