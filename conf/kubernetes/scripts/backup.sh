#!/bin/sh
# Writes a snapshot of this pod's node to standard output. It needs no space on the volume.
# shellcheck source-path=SCRIPTDIR source=pod.sh
. /etc/kvcore/pod.sh

# shellcheck disable=SC2086 # a list of options
exec redis-cli $tls_options --rdb -
