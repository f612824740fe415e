#!/usr/bin/env bash
# Unpacks Debian's LemonLDAP::NG and Glewlwyd, with the dependencies that this machine lacks.
# Installing them would start services. Needs root.
set -euo pipefail
dir=${QUORATE_PROVIDERS:-/opt/openid-providers}
[ ! -e "$dir/unpacked" ] || exit 0

mkdir -p "$dir/archives/partial"
apt-get update -q
apt-get install -q -y --download-only --no-install-recommends -o Dir::Cache::archives="$dir/archives" \
    --reinstall glewlwyd glewlwyd-common dbconfig-no-thanks liblemonldap-ng-{common,handler,portal}-perl \
    libgd-securityimage-perl libimage-magick-perl libio-string-perl libstring-random-perl
for package in "$dir"/archives/*.deb; do dpkg-deb -x "$package" "$dir"; done
touch "$dir/unpacked"
