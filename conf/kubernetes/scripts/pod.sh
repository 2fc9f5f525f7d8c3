# shellcheck shell=sh disable=SC2034 # the other scripts use the variables
# What the scripts of all architectures share. The StatefulSet sets these variables:
#
#   POD_NAME, POD_IP, DOMAIN          the pod's host name is POD_NAME.DOMAIN
#   PODS                              the number of pods
#   GROUP                             the release's replication-group; unset for a standalone node
#   TLS, PERSISTENT                   yes or no
#   TLS_CERT, TLS_KEY, TLS_CA         paths, with TLS; the last may be empty or lead to no file
#   TLS_NEEDS_CA                      not empty if the node checks certificates
#   APPEND_FILE                       appendfilename; empty with appendonly no
#   TMPDIR                            a directory in memory that lasts as long as the pod
#   PASSWORD_…                        the passwords of the users in /etc/kvcore/users
#   REDISCLI_AUTH                     the password, if there is one
#   ADDITIONAL_PASSWORD               a second one of the default user, while the password changes
#   CORES                             0: the node chooses
#   MEMORY_LIMIT, MAXMEMORY_PERCENT   bytes and a share of them, if maxmemory is to be set
#   REPAIR                            the pod's annotation kvcore/repair when the container started
#   HANDOVER_SECONDS                  how long a primary tries to hand over

set -fu
self=$POD_NAME.$DOMAIN
ordinal=${POD_NAME##*-}
majority=$((PODS / 2 + 1))
# During an upgrade, a pod runs the new scripts with the variables of its old template, which may lack these.
: "${TLS_CERT=/etc/kvcore-tls/tls.crt}" "${TLS_KEY=/etc/kvcore-tls/tls.key}" "${APPEND_FILE=appendonly.aof}"
[ "$TLS" = no ] || : "${TLS_CA=/etc/kvcore-tls/ca.crt}"
scratch=${TMPDIR:-/dev/shm}
# Written anew at each start. It is in memory, so that a pod starts on a full volume.
conf=$scratch/$POD_NAME.conf
# A snapshot that waits for the next start.
restore=/data/restore.rdb

tls_options=''
if [ "$TLS" = yes ] && [ -s "$TLS_CA" ]; then
    tls_options="--tls --cacert $TLS_CA --cert $TLS_CERT --key $TLS_KEY"
elif [ "$TLS" = yes ]; then
    # Only a standalone node starts without an authority, and its scripts connect only to their own pod.
    tls_options='--tls --insecure'
fi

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
    # shellcheck disable=SC2086 # a list of options
    timeout 3 redis-cli $tls_options -h "$host" -p "$port" --raw "$@" 2>/dev/null | tr -d '\r'
)

ask_own() {
    ask 127.0.0.1 6379 "$@"
}

# field NAME TEXT: the value of a field of INFO.
field() {
    printf '%s\n' "$2" | sed -n "s/^$1://p"
}

# info_of HOST SECTION...: the reply to INFO, or nothing if a pod of another release has the host's cached address.
info_of() (
    host=$1
    shift
    info=$(ask "$host" 6379 info replication "$@")
    case $(field kvcore_replication_group "$info") in
        '' | "$DOMAIN") printf '%s\n' "$info" ;;
    esac
)

# For the rest of a preStop hook, has a primary take writes only while a replica confirms them. If the handover fails, a replica is
# promoted after this pod's end, and all that it lacks is lost.
guard_writes() {
    ! commits_by_majority || return 0
    least=$(ask_own config get min-replicas-to-write | tail -1)
    [ "${least:-0}" -gt 0 ] || least=1
    wanted=$least
    while ask_own config set min-replicas-to-write "$wanted"; do
        case $(ask_own wait 1 500) in
            0) wanted=1000 ;;
            [1-9]*) wanted=$least && sleep 0.1 ;;
            *) sleep 0.1 ;;
        esac
    done >/dev/null 2>&1 &
    guard=$!
    trap 'kill "$guard"' EXIT
}

commits_by_majority() {
    grep -qx 'replication-commit majority' /etc/kvcore/node.conf
}

# with_password DIRECTIVE...: these lines, if there is a password. Each byte is escaped, so that none is taken for syntax.
with_password() (
    [ -n "${REDISCLI_AUTH:-}" ] || return 0
    escaped=$(printf %s "$REDISCLI_AUTH" | od -An -v -tx1 | tr -d '\n' | sed 's/ /\\x/g')
    for directive; do
        printf '%s "%s"\n' "$directive" "$escaped"
    done
)

# Who may connect, and how: for a node, and for a Sentinel that runs alone.
access_directives() {
    cat /etc/kvcore/access.conf
    [ ! -s "${TLS_CA:-}" ] || printf 'tls-ca-cert-file %s\ntls-replication yes\n' "$TLS_CA"
    with_password requirepass
}

# password_rule VARIABLE: the rule for a user that has this variable's value as a password.
password_rule() {
    echo "#$(printenv "$1" | head -c -1 | sha256sum | cut -d' ' -f1)"
}

# The lines of the users in auth.aclUsers, and of a default user with two passwords.
user_directives() (
    second=${ADDITIONAL_PASSWORD:+ $(password_rule ADDITIONAL_PASSWORD)}
    if [ -n "$second" ] && ! grep -qs '^REDISCLI_AUTH ' /etc/kvcore/users; then
        echo "user default on ~* &* +@all $(password_rule REDISCLI_AUTH)$second"
    fi
    [ ! -e /etc/kvcore/users ] || while read -r variable name permissions; do
        if [ -z "$(printenv "$variable")" ]; then
            say "The password of the user $name is empty." >&2
            return 1
        fi
        rules=$(password_rule "$variable")
        [ "$name" != default ] || rules=$rules$second
        printf 'user %s on %s %s\n' "$name" "$permissions" "$rules"
    done </etc/kvcore/users
)

node_directives() {
    access_directives
    cat /etc/kvcore/node.conf
    with_password masterauth
    user_directives
    [ -z "${GROUP:-}" ] || echo "replication-group $GROUP"
    echo "cores $CORES"
    [ -z "${MEMORY_LIMIT:-}" ] || echo "maxmemory $((MEMORY_LIMIT * MAXMEMORY_PERCENT / 100))"
    cat /etc/kvcore/values.conf
    [ ! -e /etc/kvcore-users/values.conf ] || cat /etc/kvcore-users/values.conf
}

# write_conf PATH: replaces the file with standard input.
write_conf() (
    umask 077
    cat >"$1.new" && sync "$1.new" && mv "$1.new" "$1"
)

# Puts the snapshot of restore.sh in the place of the data files. A start that is interrupted here is completed by the next.
install_snapshot() {
    say "Restoring a snapshot. The former files are in /data/replaced."
    mkdir -p /data/replaced || return
    for file in appendonlydir dump.rdb majority.conf ${APPEND_FILE:+"$APPEND_FILE"}; do
        [ ! -e "/data/$file" ] || mv "/data/$file" /data/replaced/ || return
    done
    # The node takes a lone append-only file, which may be a snapshot, as the base of a new directory.
    touch /data/synchronized && mv "$restore" "/data/${APPEND_FILE:-dump.rdb}" && sync /data
}

# Cuts damaged append-only files. The pod then lacks writes, so it lets a replica with data take over.
repair_log() (
    manifest=/data/appendonlydir/$APPEND_FILE.manifest
    if [ ! -e "$manifest" ] || kvcore --check-aof "$manifest" >/dev/null 2>&1; then
        say "The append-only files need no repair. Remove the annotation kvcore/repair."
        return
    fi
    rm -f /data/synchronized
    echo y | kvcore --check-aof --fix "$manifest" 2>&1 | while read -r line; do say "$line"; done
)

# What each start begins with.
begin() {
    if [ "${REDISCLI_AUTH-unset}" = "" ]; then
        say "The password in the Secret is empty. Set one, or set auth.enabled to false."
        exit 1
    fi
    user_directives >/dev/null || exit
    if [ -n "${TLS_NEEDS_CA:-}" ] && [ ! -s "$TLS_CA" ]; then
        say "There is no $TLS_CA to check certificates with. Set tls.caPublicKey, tls.caSecret or tls.caConfigMap."
        exit 1
    fi
    [ ! -e "$restore" ] || install_snapshot || exit
    [ "${REPAIR:-}" != yes ] || repair_log
    # An emptyDir outlives a container, but these files would describe data that was only in its memory.
    [ "$PERSISTENT" = yes ] || rm -f /data/dump.rdb /data/nodes.conf /data/majority.conf /data/synchronized
}
