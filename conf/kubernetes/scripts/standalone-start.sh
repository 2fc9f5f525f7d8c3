#!/bin/sh
# Starts a single node.
# shellcheck source-path=SCRIPTDIR source=pod.sh
. /etc/kvcore/pod.sh

begin
node_directives | write_conf || exit
exec kvcore "$conf"
