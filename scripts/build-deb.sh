#!/usr/bin/env bash
# Builds the Debian package: ./scripts/build-deb.sh [--binary FILE] [--out FOLDER] [--no-licenses]
#
# Needs only dpkg-deb besides cargo. The package neither enables nor starts the service, which has no brokers yet. It only
# depends on the libraries of the binary; a static binary (--binary with that of build-image.sh) needs none.
# --no-licenses leaves out the licences of the libraries, which need Cargo. Do not release such a package.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh
# shellcheck source=scripts/package/architecture.sh
. scripts/package/architecture.sh

binary=""
licenses=yes
out=${CARGO_TARGET_DIR:-target}/debian
while [ $# -gt 0 ]; do
    case $1 in
    --binary) binary=$2 && shift 2 ;;
    --out) out=$2 && shift 2 ;;
    --no-licenses) licenses=no && shift ;;
    *) sed -n 2,6p "$0" >&2 && exit 64 ;;
    esac
done
need dpkg-deb=dpkg objdump=binutils python3=python3
choose_architecture
if [ -z "$binary" ]; then
    # Outside a git checkout, set TIDEGATE_COMMIT to the commit; the build reads it.
    cargo build --locked --profile dist --bin tidegate
    binary=${CARGO_TARGET_DIR:-target}/dist/tidegate
fi

version=$("${emulator[@]}" "$binary" version | cut -d ' ' -f 2)
depends=""
libraries=$(ldd "$binary" 2>/dev/null || true)
if [[ $libraries == *"=> /"* ]]; then
    # The newest symbol version that the binary requires.
    libc=$(objdump -T "$binary" | grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -n 1)
    depends="Depends: libc6 (>= ${libc#GLIBC_}), libgcc-s1"
fi

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 0755 "$root"
install -D -m 0755 "$binary" "$root/usr/bin/tidegate"
"$strip" "$root/usr/bin/tidegate"
# The first line of the configuration file points editors to the schema.
schema=usr/share/tidegate/tidegate.schema.json
install -D -m 0644 config/tidegate.schema.json "$root/$schema"
sed "1s|\./tidegate.schema.json|file:///$schema|" config/tidegate.toml |
    install -D -m 0644 /dev/stdin "$root/usr/share/tidegate/tidegate.toml"
# postinst copies that file into this folder. As a conffile, it would stop each upgrade with a question: all operators edit it, and most
# releases change it.
install -d -m 0755 "$root/etc/tidegate"
install -d -m 0755 "$root/usr/share/man/man1"
"${emulator[@]}" "$binary" man "$root/usr/share/man/man1"
gzip -9n "$root"/usr/share/man/man1/*
chmod 0644 "$root"/usr/share/man/man1/*
completions() { "${emulator[@]}" "$binary" completions "$1" | install -D -m 0644 /dev/stdin "$root/usr/share/$2"; }
completions bash bash-completion/completions/tidegate
completions zsh zsh/vendor-completions/_tidegate
completions fish fish/vendor_completions.d/tidegate.fish
install -D -m 0644 deploy/systemd/tidegate.service "$root/lib/systemd/system/tidegate.service"
needrestart=/etc/needrestart/conf.d/tidegate.conf
install -D -m 0644 deploy/needrestart/tidegate.conf "$root$needrestart"
# README, manual, examples, alert rules and the dashboard.
documents=$root/usr/share/doc/tidegate
python3 scripts/package/package-files.py "$documents"
if [ "$licenses" = yes ]; then python3 scripts/package/licenses.py "$documents/licenses" ${rust_target:+"$rust_target"}; fi
{
    printf 'The licences of the libraries in tidegate are in /usr/share/doc/tidegate/licenses. Its own licence follows.\n\n'
    cat LICENSE
} >"$documents/copyright"
chmod -R u=rwX,go=rX "$documents"

mkdir "$root/DEBIAN"
cat >"$root/DEBIAN/control" <<CONTROL
Package: tidegate
Version: $version
Architecture: $debian_architecture
Maintainer: tidegate
Section: net
Priority: optional
Installed-Size: $(du -ks "$root" | cut -f1)
${depends:+$depends
}Recommends: ca-certificates
Description: clustered load balancer for MQTT
 Several instances find the brokers by DNS, tell each other what they see and
 balance as one: each new client goes to the broker with the fewest
 connections over the whole tier.
CONTROL
# A conffile outlasts a rollback to a package without it, where it is needed just as much.
printf '%s\n' "$needrestart" >"$root/DEBIAN/conffiles"
install -m 0755 deploy/debian/postinst "$root/DEBIAN/postinst"
cat >"$root/DEBIAN/prerm" <<'PRERM'
#!/bin/sh
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then
    systemctl disable --now tidegate.service || true
fi
PRERM
cat >"$root/DEBIAN/postrm" <<'POSTRM'
#!/bin/sh
set -e
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi
if [ "$1" = purge ]; then
    rm -f /etc/tidegate/tidegate.toml
    # The operator's keys are kept, and with them the folder and the group, whose id must not be reused by another group.
    rmdir --ignore-fail-on-non-empty /etc/tidegate 2>/dev/null || true
fi
POSTRM
chmod 0755 "$root"/DEBIAN/prerm "$root"/DEBIAN/postrm

mkdir -p "$out"
package=$out/tidegate_${version}_$debian_architecture.deb
dpkg-deb --root-owner-group --build "$root" "$package" >/dev/null
printf '%s: %s bytes\n' "$package" "$(stat -c %s "$package")"
