#!/bin/sh
# core.fsync syncs the new file of a reference, but not the rename that publishes it. Git runs this
# hook after the rename, and before it acknowledges a push. It ignores the exit status.
if [ "$1" = committed ]; then
    sync -f /var/lib/gitea || kill "$PPID"
fi
