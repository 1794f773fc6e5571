#!/bin/sh
# Gitea runs git through this script. Neither syncs the HEAD, the settings or the hooks of a
# repository, or a renamed branch. Gitea lists the branches after it has written the hooks.
case " $* " in
" init "*"--bare "* | " clone --mirror "* | " remote remove "* | " branch -m "* | \
    *" symbolic-ref HEAD refs/"* | *" for-each-ref "*" refs/heads/ --sort="*)
    git "$@" && exec sync -f /var/lib/gitea
    ;;
*) exec git "$@" ;;
esac
