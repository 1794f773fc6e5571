#!/bin/sh
# Installs the program into PREFIX/bin (default /usr/local/bin), with its systemd unit and its
# configuration. Starts nothing, and keeps an existing configuration. DESTDIR, if set, comes before
# all paths.
set -eu
cd "$(dirname "$0")"
prefix=${PREFIX:-/usr/local} root=${DESTDIR:-}
config=$root/etc/trousseau/node.toml

# The field e_machine of the ELF header. With DESTDIR, the files may be for another computer.
case $(od -An -j18 -N1 -tu1 trousseau | tr -d ' ') in
62) machine=x86_64 ;;
183) machine=aarch64 ;;
*) machine=$(uname -m) ;;
esac
if [ -z "$root" ] && [ "$machine" != "$(uname -m)" ]; then
    echo "this archive is for $machine, but this computer is $(uname -m); nothing was installed" >&2
    exit 1
fi

install -D -m 755 trousseau "$root$prefix/bin/trousseau"
mkdir -p "$root/etc/systemd/system" "$root$prefix/share/doc/trousseau"
sed "s|/usr/bin/|$prefix/bin/|; s|/usr/share/|$prefix/share/|" trousseau.service >"$root/etc/systemd/system/trousseau.service"
cp -R doc/. "$root$prefix/share/doc/trousseau"
cp -R share/. "$root$prefix/share"
if [ -e "$config" ]; then
    echo "kept: $config"
else
    install -D -m 600 node.toml "$config"
fi
echo "installed: $root$prefix/bin/trousseau"
echo "start it:  systemctl daemon-reload && systemctl enable --now trousseau"
