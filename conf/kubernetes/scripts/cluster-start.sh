#!/bin/sh
# Starts a node of a cluster, and beside it cluster-join.sh.
# shellcheck source-path=SCRIPTDIR source=pod.sh
. /etc/kvcore/pod.sh

begin
# The file that another release has left on the volume holds a password.
rm -f /data/kvcore.conf
{
    node_directives
    echo "cluster-announce-ip $POD_IP"
    echo "cluster-announce-hostname $self"
    # A primary that was replaced cannot learn of it while it has only old addresses of the others. It refuses writes until
    # cluster-join.sh takes this back.
    echo "min-replicas-to-write 1000"
} | write_conf "$conf" || exit
sh /etc/kvcore/cluster-join.sh &
exec kvcore "$conf"
