#!/bin/sh
# Gitea runs git through this script. Neither syncs the HEAD, the settings or the hooks of a
# repository. These two commands complete a new repository and change its default branch.
case " $* " in
*" update-server-info "* | *" symbolic-ref HEAD refs/"*)
    git "$@" && exec sync -f /var/lib/gitea
    ;;
*) exec git "$@" ;;
esac
