#!/bin/sh
# Takes a snapshot from standard input, and checks it. At the pod's next start it replaces the data; see `begin` in pod.sh.
# shellcheck source-path=SCRIPTDIR source=pod.sh
. /etc/kvcore/pod.sh

refuse() {
    rm -f "$restore.new"
    echo "Nothing will be restored: $1" >&2
    exit 1
}

rm -f "$restore"
[ "$PERSISTENT" = yes ] || refuse "persistence.enabled is false."
cat >"$restore.new" || refuse "the snapshot cannot be written to the volume."
# A snapshot that was streamed ends in a mark, which the node would take for a command.
if [ "$(tail -c 40 "$restore.new" | tr -cd 0-9a-f | wc -c)" = 40 ]; then
    truncate -s -40 "$restore.new"
fi
report=$(kvcore --check-rdb "$restore.new" 2>&1 && kvcore --check-aof "$restore.new" 2>&1) || refuse "$report"
{ rm -rf /data/replaced && sync "$restore.new" && mv "$restore.new" "$restore" && sync /data; } || refuse "the volume fails."
echo "The snapshot will replace this pod's data at its next start."
