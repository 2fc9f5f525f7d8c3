#!/bin/sh
# The init container of restore.from. Fills the empty volume of a shard's first pod, unless the release has run before.
# Its arguments are those of kvcore --restore.
# shellcheck source-path=SCRIPTDIR source=pod.sh
. /etc/kvcore/pod.sh

size=${SHARD_PODS:-$PODS}
[ $((ordinal % size)) = 0 ] || exit 0
for file in appendonlydir appendonly.aof dump.rdb nodes.conf kvcore.conf; do
    [ ! -e "/data/$file" ] || exit 0
done
for host in $(hosts "$ordinal" "$size" | grep -vxF "$self"); do
    if [ -n "$(field 'db[0-9]*' "$(info_of "$host" keyspace)")" ]; then
        say "$host has data, so the archive is not restored."
        exit 0
    fi
done
# An earlier attempt may have been killed.
find /data -maxdepth 1 -name 'kvcore-restoring-*' -exec rm -rf {} +
[ -z "${SHARD_PODS:-}" ] || set -- "$@" --shard "$((ordinal / size))/$((PODS / size))"
grep -iE '^\s*(cluster-)?databases\s' /etc/kvcore/values.conf >"$conf"
exec kvcore "$@" --dir /data --node-config "$conf"
