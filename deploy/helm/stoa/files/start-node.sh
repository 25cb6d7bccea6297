# Derives a node's settings from its pod, and starts it.
set -eu
# The kernel discards a signal to PID 1 that has no handler, and the kubelet sends SIGTERM only once.
trap 'exit 0' TERM
export STOA_NODE=$((STOA_FIRST_NODE + 3 * ${POD_NAME##*-}))
case $POD_IP in
*:*) export STOA_HOST="[$POD_IP]" STOA_ANY="[::]" ;;
*) export STOA_HOST="$POD_IP" STOA_ANY=0.0.0.0 ;;
esac

# One pinned node holds the whole cluster's version, so finalizing an upgrade restarts only that node.
if [ "$STOA_NODE" = 1 ]; then
  export STOA_VERSION_MAX="$STOA_VERSION_PIN"
fi

# A data directory that was drained and removed cannot rejoin. It is recognized by its random incarnation, at byte 32 of
# its identity. The identity is deleted last, so that an interrupted cleanup is repeated.
data=/var/lib/stoa/data
if [ -f "$data/identity" ]; then
  incarnation=$(od --address-radix=n --format=x8 --endian=little --skip-bytes=32 --read-bytes=8 "$data/identity")
  case " $STOA_REMOVED " in
  *" $STOA_NODE:${incarnation# } "*)
    for entry in "$data"/*; do
      case ${entry##*/} in audit | identity) ;; *) rm -rf "$entry" ;; esac
    done
    sync --file-system "$data"
    rm "$data/identity"
    ;;
  esac
fi

exec "${STOA_BINARY:-stoa}" node --config /etc/stoa/config/node.yaml
