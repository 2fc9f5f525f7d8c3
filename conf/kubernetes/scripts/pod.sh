# shellcheck shell=sh disable=SC2034 # the other scripts use the variables
# What the scripts of all architectures share. The StatefulSet sets these variables:
#
#   POD_NAME, POD_IP, DOMAIN          the pod's host name is POD_NAME.DOMAIN
#   PODS                              the number of pods
#   TLS, PERSISTENT                   yes or no
#   REDISCLI_AUTH                     the password, if there is one
#   CORES                             0: the node chooses
#   MEMORY_LIMIT, MAXMEMORY_PERCENT   bytes and a share of them, if maxmemory is to be set
#   HANDOVER_SECONDS                  how long a primary tries to hand over

set -fu
self=$POD_NAME.$DOMAIN
ordinal=${POD_NAME##*-}
majority=$((PODS / 2 + 1))
# Written anew at each start. It is on the volume because a Sentinel keeps its state in it.
conf=/data/kvcore.conf

say() {
    echo "$(date -u '+%d %b %Y %T') chart: $*"
}

# Says what a loop waits for, once.
say_once() {
    [ "${said:-}" = "$*" ] || say "$*"
    said=$*
}

# hosts FIRST COUNT: the host names of these pods.
hosts() {
    seq -f "${POD_NAME%-*}-%.0f.$DOMAIN" "$1" $(($1 + $2 - 1))
}

members=$(hosts 0 "$PODS")
peers=$(echo "$members" | grep -vxF "$self")

# ask HOST PORT COMMAND...: prints the reply, or nothing if there is none in time.
ask() (
    host=$1 port=$2
    shift 2
    if [ "$TLS" = yes ]; then
        set -- --tls --cacert /etc/kvcore-tls/ca.crt --cert /etc/kvcore-tls/tls.crt --key /etc/kvcore-tls/tls.key "$@"
    fi
    timeout 3 redis-cli -h "$host" -p "$port" --raw "$@" 2>/dev/null | tr -d '\r'
)

ask_own() {
    ask 127.0.0.1 6379 "$@"
}

# field NAME TEXT: the value of a field of INFO.
field() {
    printf '%s\n' "$2" | sed -n "s/^$1://p"
}

# with_password DIRECTIVE...: these lines, if there is a password. Each byte is escaped, so that none is taken for syntax.
with_password() (
    [ -n "${REDISCLI_AUTH:-}" ] || return 0
    escaped=$(printf %s "$REDISCLI_AUTH" | od -An -v -tx1 | tr -d '\n' | sed 's/ /\\x/g')
    for directive; do
        printf '%s "%s"\n' "$directive" "$escaped"
    done
)

node_directives() {
    cat /etc/kvcore/access.conf /etc/kvcore/node.conf
    with_password requirepass masterauth
    echo "cores $CORES"
    [ -z "${MEMORY_LIMIT:-}" ] || echo "maxmemory $((MEMORY_LIMIT * MAXMEMORY_PERCENT / 100))"
    cat /etc/kvcore/values.conf
}

# Replaces the configuration file with standard input.
write_conf() (
    umask 077
    cat >"$conf.new" && sync "$conf.new" && mv "$conf.new" "$conf"
)

# What each start begins with.
begin() {
    if [ "${REDISCLI_AUTH-unset}" = "" ]; then
        say "The password in the Secret is empty. Set one, or set auth.enabled to false."
        exit 1
    fi
    # An emptyDir outlives a container, but these files would describe data that was only in its memory.
    [ "$PERSISTENT" = yes ] || rm -f /data/dump.rdb /data/nodes.conf /data/synchronized
}
