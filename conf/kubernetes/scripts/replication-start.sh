#!/bin/sh
# Starts a node with its Sentinel, in the role that the Sentinels' newest configuration gives it.
#
# A replica starts at once, but with priority 0: its files may be old, so it cannot be promoted before it has synchronized.
# A pod that is still recorded as the primary first runs only its Sentinel. It lets a replica that has stayed up take over,
# and resumes only if there is none. So after a total outage the last primary is the primary again.
#
# A member of a group that commits by majority takes neither precaution. The group's election finds the newest data, and may need
# the vote of this pod's node.
#
# Further variables: PRIMARY_NAME, DOWN_AFTER_MS, FAILOVER_TIMEOUT_MS.
# shellcheck source-path=SCRIPTDIR source=pod.sh
. /etc/kvcore/pod.sh

# Exists once the volume has held the data set.
synchronized=/data/synchronized
# A Sentinel keeps its state in the configuration file, so that is on the volume. A file in memory exists only while it is newer.
in_memory=$conf on_volume=/data/kvcore.conf
[ -e "$in_memory" ] || conf=$on_volume

# store_conf TEXT: replaces the configuration file, and sets `conf` to it.
store_conf() {
    if printf '%s\n' "$1" | write_conf "$on_volume" 2>/dev/null; then
        conf=$on_volume
        rm -f "$in_memory"
    else
        say "The volume is full or fails. The Sentinel keeps its state in memory until the next start."
        conf=$in_memory
        printf '%s\n' "$1" | write_conf "$conf" || exit
    fi
}

# The rest of a `sentinel` line in the file.
saved() {
    [ ! -e "$conf" ] || sed -n "s/^sentinel $1 //p" "$conf"
}

# consider HOST EPOCH: adopts this primary if its epoch is later.
consider() {
    if [ -n "$1" ] && [ "${2:-0}" -gt "$epoch" ]; then
        primary=$1 epoch=$2
    fi
}

consider_saved() {
    consider "$(saved 'monitor [^ ]*' | cut -d' ' -f1)" "$(saved 'config-epoch [^ ]*')"
}

# The fields of SENTINEL MASTER at a host, or nothing if a pod of another release has the host's cached address.
view_of() (
    view=$(ask "$1" 26379 sentinel master "$PRIMARY_NAME" | paste -d: - -)
    [ "$(field ip "$view" | cut -d. -f2-)" != "$DOMAIN" ] || echo "$view"
)

# Considers the primary of the Sentinel at a host, and sets `named` to it. Fails if there is no answer, and during a failover,
# when the reply has the old primary with the new epoch.
consider_sentinel() {
    view=$(view_of "$1")
    named=$(field ip "$view")
    case $(field flags "$view") in
        '' | *failover_in_progress*) return 1 ;;
    esac
    consider "$named" "$(field config-epoch "$view")"
}

# A pod's Sentinel keeps its id when the volume is lost, so that no Sentinel ever counts it twice.
sentinel_id() {
    echo "$1" | sha1sum | cut -c1-40
}

# Lists all pods, so that a Sentinel knows from its start how many votes make a majority.
sentinel_directives() {
    current=$(saved current-epoch) voted=$(saved 'leader-epoch [^ ]*')
    cat <<END
sentinel myid $(sentinel_id "$self")
sentinel resolve-hostnames yes
sentinel announce-hostnames yes
sentinel announce-ip $self
sentinel current-epoch ${current:-0}
sentinel monitor $PRIMARY_NAME $primary 6379 $majority
sentinel config-epoch $PRIMARY_NAME $epoch
sentinel leader-epoch $PRIMARY_NAME ${voted:-0}
sentinel down-after-milliseconds $PRIMARY_NAME $DOWN_AFTER_MS
sentinel failover-timeout $PRIMARY_NAME $FAILOVER_TIMEOUT_MS
sentinel parallel-syncs $PRIMARY_NAME $PODS
END
    with_password "sentinel auth-pass $PRIMARY_NAME"
    [ -z "${GROUP:-}" ] || echo "sentinel replication-group $PRIMARY_NAME $GROUP"
    for host in $members; do
        [ "$host" = "$primary" ] || echo "sentinel known-replica $PRIMARY_NAME $host 6379"
        [ "$host" = "$self" ] || echo "sentinel known-sentinel $PRIMARY_NAME $host 26379 $(sentinel_id "$host")"
    done
}

is_member() {
    commits_by_majority && [ -e /data/majority.conf ]
}

has_data() {
    [ -e "$synchronized" ] && { [ -e /data/appendonlydir ] || [ -e /data/dump.rdb ] || [ -f "/data/$APPEND_FILE" ]; }
}

# Whether this pod may resume as the primary.
may_resume() {
    agreeing=1 successor='' holders=''
    for host in $peers; do
        info=$(info_of "$host" persistence keyspace)
        role=$(field role "$info")
        if consider_sentinel "$host" && [ "$named" = "$self" ] && [ -n "$role" ] && [ "$(field loading "$info")" = 0 ]; then
            agreeing=$((agreeing + 1))
        fi
        [ -z "$role" ] || [ "$(field slave_priority "$info")" = 0 ] || successor=$host
        [ -z "$(field 'db[0-9]*' "$info")" ] || holders="$holders $host"
    done
    if [ "$primary" != "$self" ]; then
        return 1
    elif [ -n "$successor" ]; then
        say_once "This pod was the primary. Waiting for the Sentinels to promote a replica."
    elif has_data; then
        [ "$agreeing" -lt "$majority" ] || return 0
        say_once "This pod was the primary. Waiting for $majority of $PODS pods to confirm that."
    elif [ -n "$holders" ]; then
        say_once "This pod was the primary, but has lost its data. Allowing the promotion of:$holders"
        for host in $holders; do
            ask "$host" 6379 config set replica-priority 100 >/dev/null
        done
    else
        [ "$agreeing" -lt "$PODS" ] || return 0
        say_once "This pod has no data. Waiting for all pods to confirm that they have none either."
    fi
    return 1
}

# Runs the Sentinel alone, whose vote the others may need, until this pod may resume or has been replaced.
await_role() {
    store_conf "$(
        access_directives
        user_directives | grep '^user default '
        if [ "$TLS" = yes ]; then echo "tls-port 26379"; else echo "port 26379"; fi
        sentinel_directives
    )"
    kvcore --sentinel "$conf" &
    sentinel=$!
    until may_resume || [ "$primary" != "$self" ]; do
        kill -0 "$sentinel" || exit
        sleep 0.5
    done
    kill "$sentinel"
    wait "$sentinel"
    consider_saved
}

# Whether a majority of the Sentinels see the primary, and none is about to replace it.
is_calm() {
    seeing=0
    for host in $members; do
        view=$(view_of "$host")
        case $(field flags "$view") in
            *o_down* | *failover_in_progress*) return 1 ;;
            master) seeing=$((seeing + 1)) ;;
        esac
    done
    [ "$seeing" -ge "$majority" ]
}

# Runs beside a replica, and makes it eligible once it has the primary's data.
await_synchronization() {
    while sleep 0.5; do
        info=$(ask_own info replication)
        if [ "$(field master_link_status "$info")" = up ] || [ "$(field role "$info")" = master ]; then
            touch "$synchronized"
            # A replica may reach a primary that has just resumed before the Sentinels do, which would promote it beside that
            # primary. The second look finds a failover that began during the first.
            { is_calm && sleep 0.5 && is_calm; } || continue
            [ -e "$scratch/stopping" ] || [ "$(ask_own config set replica-priority 100)" = OK ] || continue
            return
        elif [ -n "$info" ] && consider_sentinel 127.0.0.1 && [ "$named" = "$self" ] &&
            [ "$(field role "$(ask_own info replication)")" = slave ]; then
            say "This pod was promoted just before it stopped, and has only now heard of it. Restarting."
            # The script's process has become the node.
            kill $$
            return
        fi
    done
}

trap 'exit 0' TERM
begin
rm -f "$scratch/stopping"
primary=$(hosts 0 1) epoch=0
consider_saved
for host in $peers; do
    consider_sentinel "$host"
done
[ "$primary" != "$self" ] || is_member || await_role
store_conf "$(
    node_directives
    with_password sentinel-fencing-auth
    echo "replica-announce-ip $self"
    [ "$primary" = "$self" ] || echo "replicaof $primary 6379"
    [ "$primary" = "$self" ] || is_member || echo "replica-priority 0"
    sentinel_directives
)"
if [ "$primary" = "$self" ]; then
    say "Starting as the primary."
    touch "$synchronized"
else
    say "Starting as a replica of $primary."
    await_synchronization &
fi
exec kvcore "$conf"
