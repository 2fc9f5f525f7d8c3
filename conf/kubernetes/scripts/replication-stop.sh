#!/bin/sh
# The preStop hook. A primary has its Sentinel coordinate a failover, which loses no write. The pod stays until that has ended.
# shellcheck source-path=SCRIPTDIR source=pod.sh
. /etc/kvcore/pod.sh

# Whether a replica may be promoted, now or after its synchronization.
has_successor() {
    answered=0
    for host in $peers; do
        info=$(info_of "$host")
        if [ "$(field role "$info")" = slave ]; then
            [ "$(field slave_priority "$info")" = 0 ] || return 0
            [ "$(field master_sync_in_progress "$info")" = 0 ] || return 0
            answered=$((answered + 1))
        fi
    done
    # The name of a replica that has just restarted may still lead to its old address.
    linked=$(field connected_slaves "$(ask_own info replication)")
    [ "${linked:-0}" -gt "$answered" ]
}

guard_writes
# No other pod is to hand over to this one.
touch "$scratch/stopping"
ask_own config set replica-priority 0 >/dev/null

deadline=$(($(date +%s) + HANDOVER_SECONDS))
alone=0
while [ "$(date +%s)" -lt "$deadline" ]; do
    view=$(ask 127.0.0.1 26379 sentinel master "$PRIMARY_NAME" | paste -d: - -)
    case $(field flags "$view") in
        *failover_in_progress*) ;;
        *)
            # A failover closes connections, so one missing answer proves nothing.
            role=$(field role "$(ask_own info replication)")
            if [ "$role" = slave ]; then
                exit 0
            elif [ "$role" = master ] && has_successor; then
                ask 127.0.0.1 26379 sentinel failover "$PRIMARY_NAME" coordinated >/dev/null
            elif [ $((alone += 1)) -ge 5 ]; then
                exit 0
            fi ;;
    esac
    sleep 0.3
done
say "No replica has taken over in $HANDOVER_SECONDS seconds." >&2
exit 1
