#!/bin/bash
# Configures and starts Gitea. Each step can be interrupted and repeated.
set -euo pipefail
cd /var/lib/gitea

write_settings() {
    : "${AWS_ENDPOINT_URL:?Gitea needs --bucket}"
    # Gitea requires keys of 32 bytes, which are 43 digits of Base64.
    S3_ADDRESS=${AWS_ENDPOINT_URL#http://} LFS_KEY=${LFS_KEY:0:43} TOKEN_KEY=${TOKEN_KEY:0:43} \
        envsubst </recipe/app.ini >/etc/gitea/app.ini
    install -m 755 /recipe/git.sh /etc/gitea/git
    install -m 755 /recipe/reference-transaction.sh /etc/gitea/reference-transaction
    # Repositories get a link, so that an update of the hook applies to all of them.
    mkdir -p /etc/gitea/template/hooks
    ln -sf /etc/gitea/reference-transaction /etc/gitea/template/hooks/
}

remove_remains_of_a_crash() {
    mkdir -p repositories ssh
    find repositories -regex 'repositories/[^/]*/[^/]*/objects/..' -prune -o \
        -type f \( -name '*.lock' -o -name packed-refs.new \) -exec rm {} +
    rm -rf repositories/*/*/objects/tmp_objdir-*
    find ssh -type f -size 0 -exec rm {} +
}

# Gitea can write hooks after git.sh has synced. Empty or missing ones protect no branch.
repair_hooks() {
    local repository hook
    for repository in repositories/*/*.git; do
        for hook in "$repository"/hooks/{{pre-receive,update,post-receive}{,.d/gitea},proc-receive}; do
            if [[ -d $repository && ! -s $hook ]]; then
                # After an update, the database is still that of the previous version.
                { gitea migrate && gitea admin regenerate hooks && [[ -s $hook ]]; } ||
                    echo "Cannot repair $hook. If Gitea does not list that repository, move it away." >&2
                sync -f .
                return
            fi
        done
    done
}

create_administrator() {
    local administrators
    administrators=$(gitea admin user list --admin)
    grep -q '^[0-9]\+\s' <<<"$administrators" ||
        gitea admin user create --admin --username administrator --email "administrator@$SITE_HOST" \
            --password "$ADMIN_PASSWORD" --must-change-password=false
}

configure_login() {
    local id action=(add-oauth)
    id=$(gitea admin auth list | awk '$2 == "trousseau" { print $1 }')
    [[ -z $id ]] || action=(update-oauth --id "$id")
    gitea admin auth "${action[@]}" --name trousseau --provider openidConnect --scopes profile,email \
        --key "$OIDC_CLIENT_ID" --secret "$OIDC_CLIENT_SECRET" --auto-discover-url "$OIDC_DISCOVERY_URL"
}

write_settings
# For `app run`.
(($# == 0)) || exec "$@"
remove_remains_of_a_crash

# These commands take seconds, so a failover skips them.
login=$(sha256sum <<<"${OIDC_CLIENT_ID-} ${OIDC_CLIENT_SECRET-} ${OIDC_DISCOVERY_URL-}")
if ! grep -qsxF "$login" configured; then
    gitea migrate
    create_administrator
    [[ -z ${OIDC_CLIENT_ID-} ]] || configure_login
    echo "$login" >configured
fi
repair_hooks
unset ADMIN_PASSWORD
exec gitea web
