#!/bin/sh
# Brings this pod's node into the cluster, and ends when it has its place there.
#
# Each round reads CLUSTER NODES from all pods and takes the next step. No round depends on an earlier one, so a pod may die at
# any point. A shard is SHARD_PODS pods in a row; the first of them is its first primary. A *predecessor* is a node that had this
# pod's name, and whose volume is gone.
#
# Further variables: SHARD_PODS, NODE_TIMEOUT_MS.
# shellcheck source-path=SCRIPTDIR source=pod.sh
. /etc/kvcore/pod.sh

shard=$((ordinal / SHARD_PODS))
shards=$((PODS / SHARD_PODS))
first_of_shard=$(hosts $((shard * SHARD_PODS)) 1)

# The lines that a pod answers to CLUSTER NODES, as: POD ID IP HOSTNAME FLAGS PRIMARY SLOTS...
view_of() (
    view=$(ask "$1" 6379 cluster nodes | cut -d' ' -f1-4,9- |
        sed -E "s/ \[.*//; s/^([^ ]+) ([^ ]*):[0-9]+@[0-9]+,?([^ ,]*)[^ ]* /$1 \1 =\2 =\3 /; s/ = / - /g; s/ = / - /; s/ =/ /g")
    # A cached address may by now belong to another pod, even of another cluster.
    if echo "$view" | grep -q " $1 myself"; then
        echo "$view"
    fi
)

# The lines of all views that match a pattern.
lines() {
    echo "$views" | grep -E "$1"
}

has_line() {
    echo "$views" | grep -qE "$1"
}

# The ranges of slots in the lines on standard input, one on each line, as FIRST LAST.
ranges() {
    cut -s -d' ' -f7- | tr ' ' '\n' | sed -E '/^$/d; s/^[0-9]+$/& &/; s/-/ /' | sort -u
}

# Introduces each pod that this node does not know at its present address. Fails if there was one.
meet() {
    lines ' myself' | {
        code=0
        while read -r _ other ip _; do
            if ! has_line "^$self $other $ip "; then
                ask_own cluster meet "$ip" 6379 16379 >/dev/null
                code=1
            fi
        done
        return $code
    }
}

# Whether this node has no slots, or a majority of the primaries and all other pods that answer agree that it has.
is_confirmed() {
    has_line "^$self $id .* - [0-9]" || return 0
    lines "^[^ ]+ $id " | grep -qvE ' - [0-9]' && return 1
    voters=$(lines "^$self .* - [0-9]" | cut -d' ' -f4)
    agreeing=$(lines "^[^ ]+ $id " | cut -d' ' -f1 | grep -cxF "$voters")
    [ $((agreeing * 2)) -gt "$(echo "$voters" | wc -l)" ]
}

allow_writes() {
    wanted=$(sed -nE 's/^\s*min-(replicas|slaves)-to-write\s+"?([0-9]+).*/\2/Ip' /etc/kvcore/values.conf | tail -1)
    [ "$(ask_own config set min-replicas-to-write "${wanted:-0}")" = OK ]
}

# Of the pods on standard input, the one that has most of its primary's data.
furthest() {
    while read -r host; do
        echo "$(field slave_repl_offset "$(info_of "$host")") $host"
    done | sort -n | tail -1 | cut -d' ' -f2
}

# Finds another owner for a predecessor's slots, and then has all nodes forget it.
replace() {
    slots=$(lines "^[^ ]+ $1 " | ranges)
    heirs=$(lines " myself,slave[^ ]* $1" | cut -d' ' -f1)
    if [ -z "$slots" ]; then
        for host in $(lines "^[^ ]+ $1 " | cut -d' ' -f1); do
            ask "$host" 6379 cluster forget "$1" >/dev/null
        done
    elif lines " myself.* - [0-9]" | ranges | grep -qxF "$slots"; then
        say_once "Waiting for all nodes to learn who has the slots of this pod's former node."
    elif [ -n "$heirs" ]; then
        say_once "This pod has lost its data. Waiting for a replica to take over its slots."
        # A replica that has restarted too does not run for election, and without a majority of primaries none can win.
        if [ $(($(date +%s) - ${waits_since:=$(date +%s)})) -gt $((NODE_TIMEOUT_MS * 3 / 1000)) ]; then
            heir=$(echo "$heirs" | furthest)
            # A group that commits by majority refuses a takeover while most primaries are there to vote.
            ! commits_by_majority || ask "$heir" 6379 cluster failover force >/dev/null
            ask "$heir" 6379 cluster failover takeover >/dev/null
            waits_since=''
        fi
    elif [ "$is_complete" = yes ]; then
        say_once "No pod has the data of this pod's slots. Serving them empty."
        # shellcheck disable=SC2086 # one word for each number
        ask_own cluster addslotsrange $slots >/dev/null
        ask_own cluster bumpepoch >/dev/null
    fi
}

# is_taken FIRST LAST: whether any node knows an owner of one of these slots.
is_taken() {
    echo "$views" | ranges | {
        while read -r from to; do
            [ "$from" -gt "$2" ] || [ "$to" -lt "$1" ] || return 0
        done
        return 1
    }
}

# Makes a node without slots a replica in its shard, or in a new cluster the shard's primary.
take_place() {
    siblings=$(lines ' myself' | grep -E "^($(hosts $((shard * SHARD_PODS)) "$SHARD_PODS" | paste -s -d'|')) ")
    owner=$(echo "$siblings" | grep -E ' - [0-9]' | head -1 | cut -d' ' -f2)
    from=$((shard * 16384 / shards)) to=$(((shard + 1) * 16384 / shards - 1))
    if [ -n "$owner" ]; then
        ask_own cluster replicate "$owner" >/dev/null
    elif [ "$is_complete" = no ]; then
        say_once "Waiting for all $PODS pods."
    elif echo "$siblings" | grep ' myself,slave' | grep -qvF "$(echo "$siblings" | head -1 | cut -d' ' -f2)"; then
        say_once "Waiting for a replica of this shard to take over."
    elif [ "$self" != "$first_of_shard" ]; then
        ask_own cluster replicate "$(echo "$siblings" | head -1 | cut -d' ' -f2)" >/dev/null
    elif is_taken "$from" "$to"; then
        say_once "This shard has no slots. Give it some with: sh /etc/kvcore/cluster-reshard.sh $shards"
    else
        say "Taking the slots $from to $to."
        ask_own cluster addslotsrange "$from" "$to" >/dev/null
    fi
}

# Succeeds if nothing is left to do.
round() {
    views=$(for host in $members; do view_of "$host"; done)
    own=$(lines "^$self .* myself") || return 1
    id=$(echo "$own" | cut -d' ' -f2)
    is_complete=no
    if meet && [ "$(lines ' myself' | wc -l)" = "$PODS" ]; then
        is_complete=yes
    fi
    if [ "$may_write" = no ] && is_confirmed && allow_writes; then
        may_write=yes
    fi
    predecessors=$(lines "^[^ ]+ [^ ]+ [^ ]+ $self " | cut -d' ' -f2 | grep -vxF "$id" | sort -u)
    for predecessor in $predecessors; do
        replace "$predecessor"
    done
    [ -z "$predecessors" ] || return 1
    case $own in
        *' -') take_place; return 1 ;;
    esac
    [ "$is_complete$may_write" = yesyes ]
}

may_write=no rounds=0
until round; do
    if [ $((rounds += 1)) -lt 120 ]; then sleep 0.5; else sleep 5; fi
done
say "This node has its place in the cluster."
