#!/bin/sh
# Starts a single node.
# shellcheck source-path=SCRIPTDIR source=pod.sh
. /etc/kvcore/pod.sh

begin
# The file that another release has left on the volume holds a password.
rm -f /data/kvcore.conf
node_directives | write_conf "$conf" || exit
exec kvcore "$conf"
