#!/bin/sh
# The preStop hook. A primary has a replica of its shard run CLUSTER FAILOVER, which loses no write.
# shellcheck source-path=SCRIPTDIR source=pod.sh
. /etc/kvcore/pod.sh

# Asks a replica to take over. Fails if no other pod of the shard is up and staying; one that is still joining is waited for.
hand_over() {
    code=1
    # The name of a pod that has just restarted may still lead to its old address.
    linked=$(ask_own info replication | sed -n 's/^slave[0-9]*:ip=\([^,]*\),.*/\1/p')
    for host in $linked $(hosts $((ordinal / SHARD_PODS * SHARD_PODS)) "$SHARD_PODS" | grep -vxF "$self"); do
        line=$(ask "$host" 6379 cluster nodes | grep ' myself' | grep -v nofailover) || continue
        code=0
        if echo "$line" | grep -q "slave $id " && [ "$(field master_link_status "$(info_of "$host")")" = up ]; then
            # A second request would begin the failover anew.
            if [ "$(date +%s)" -gt "$asked_until" ] && [ "$(ask "$host" 6379 cluster failover)" = OK ]; then
                asked_until=$(($(date +%s) + 6))
            fi
            break
        fi
    done
    return $code
}

[ "$SHARD_PODS" = 1 ] || guard_writes
# No other pod is to hand over to this one.
ask_own config set cluster-replica-no-failover yes >/dev/null

deadline=$(($(date +%s) + HANDOVER_SECONDS))
asked_until=0
while [ "$(date +%s)" -lt "$deadline" ]; do
    own=$(ask_own cluster nodes | grep ' myself')
    id=${own%% *}
    if ! echo "$own" | grep -q 'connected [0-9]'; then
        # Clients that still write here are to get MOVED, not a closed connection.
        [ "$asked_until" = 0 ] || sleep 2
        exit 0
    fi
    hand_over || exit 0
    sleep 0.3
done
say "No replica has taken over in $HANDOVER_SECONDS seconds." >&2
exit 1
