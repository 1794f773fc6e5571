#!/bin/bash
# Installs or upgrades Nextcloud, and only then starts the web server. An interrupted step runs again.
set -euo pipefail
config=$NEXTCLOUD_CONFIG_DIR
login_app=/usr/src/nextcloud/store_apps/user_oidc
download_seconds_max=90

occ() {
    php occ --no-interaction "$@"
}

sql() {
    # shellcheck disable=SC2016 # PHP's variable
    php -r '(new PDO("pgsql:host=db", "nextcloud", getenv("DB_PASSWORD")))->exec($argv[1]);' "$1"
}

random() {
    php -r 'echo bin2hex(random_bytes(16));'
}

# Replaces a file of /state with the input, once all earlier writes are durable.
record() {
    cat >"/state/$1.new"
    sync
    mv "/state/$1.new" "/state/$1"
    sync
}

is_recorded() {
    [[ -e /state/$1 && $(<"/state/$1") == "$2" ]]
}

install_nextcloud() {
    # Only an unfinished installation is deleted, never a database whose /state is missing.
    if [[ -e /state/unfinished ]]; then
        sql 'DROP SCHEMA public CASCADE; CREATE SCHEMA public'
    else
        sql "DO \$\$ BEGIN ASSERT to_regclass('oc_appconfig') IS NULL,
            'The database has data, but /state is empty. Restore both volumes.'; END \$\$"
    fi
    record unfinished </dev/null
    rm -rf "$config" /state/data
    mkdir "$config"
    touch "$config/CAN_INSTALL"
    ln -s /recipe/recipe.config.php "$config"
    # Each installation numbers its files from 1, and a restore replaces no object.
    echo "$(random)/urn:oid:" >"$config/object-prefix"
    # The installer needs an account. No member can have this name.
    PGOPTIONS='-c synchronous_commit=off' occ maintenance:install --data-dir /state/data \
        --database pgsql --database-host db --database-name nextcloud --database-user nextcloud \
        --database-pass="$DB_PASSWORD" --admin-user setup@localhost --admin-pass "$(random)"
    occ user:disable setup@localhost
    occ background:cron
    configure_ldap
    record version <<<"$NEXTCLOUD_VERSION"
}

configure_ldap() {
    occ app:enable user_ldap
    id=$(occ ldap:create-empty-config --only-print-prefix)
    while read -r key value; do
        occ ldap:set-config "$id" "$key" "$value" </dev/null
    done <<SETTINGS
ldapHost $LDAP_HOST
ldapPort $LDAP_PORT
ldapBase $LDAP_BASE_DN
ldapUserFilter (objectClass=inetOrgPerson)
ldapLoginFilter (uid=%uid)
ldapGroupFilter (objectClass=groupOfNames)
ldapGroupMemberAssocAttr member
ldapEmailAttribute mail
ldapAttributesForUserSearch uid;displayName;mail
ldapExpertUsernameAttr uid
ldapCacheTTL 60
markRemnantsAsDisabled 1
ldapConfigurationActive 1
SETTINGS
}

# Nextcloud unpacks an app in place, and would take a part of it for the whole.
remove_partial_download() {
    [[ -e /state/downloading ]] || return 0
    rm -rf "$login_app" && finish_download
}

finish_download() {
    sync && rm /state/downloading && sync
}

download_login_app() {
    [[ ! -e $login_app ]] || return 0
    record downloading </dev/null &&
        timeout "$download_seconds_max" php occ app:install --keep-disabled user_oidc &&
        finish_download
}

configure_login() {
    download_login_app &&
        occ app:enable user_oidc &&
        occ user_oidc:provider Trousseau --clientid="$OIDC_CLIENT_ID" --clientsecret="$OIDC_CLIENT_SECRET" \
            --discoveryuri="$OIDC_DISCOVERY_URL" --mapping-uid=preferred_username --unique-uid=0
}

[[ -e /state/version ]] || install_nextcloud
rm -f /state/unfinished
remove_partial_download

# Nextcloud rewrites this file in place and without fsync, and it has the only copy of some keys.
if ! grep -qs '^);' "$config/config.php"; then
    echo "config.php is incomplete; using the copy from the last start." >&2
    cp /state/config.saved "$config/config.php"
fi

# After a crash, these locks would block their files for an hour.
sql 'DELETE FROM oc_file_locks'

if ! is_recorded version "$NEXTCLOUD_VERSION"; then
    occ upgrade
    occ maintenance:mode --off
    occ db:add-missing-indices
    record version <<<"$NEXTCLOUD_VERSION"
fi

login=$(sha256sum <<<"$NEXTCLOUD_VERSION ${OIDC_ISSUER-} ${OIDC_CLIENT_ID-} ${OIDC_CLIENT_SECRET-}")
if [[ -v OIDC_ISSUER ]] && ! is_recorded login "$login"; then
    if configure_login; then
        record login <<<"$login"
    else
        remove_partial_download
        echo "Cannot set up the app user_oidc; the next start tries again. Log in with device passwords." >&2
    fi
fi

record config.saved <"$config/config.php"
exec apache2 -f /recipe/apache.conf -DFOREGROUND
