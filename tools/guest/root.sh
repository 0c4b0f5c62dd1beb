#!/bin/bash
# Bootstraps the guest's root file system: root.sh DIRECTORY PYTHON WHEEL
#
# The guest has no network, so it and the base image each get a local copy of the packages that pip
# and the Dockerfile ask for. WHEEL only supplies the list of dependencies.
set -euo pipefail
root=$1 python=$2 wheel=$3
work=$(mktemp -d "$root.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
export work
umask 022

bootstrap() {
    unshare --mount mmdebstrap --quiet --dpkgopt='path-exclude=/usr/share/doc/*' \
        --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' "$@"
}

mkdir -p "$work"/pip/{etc,srv}
"$python" -m pip download --quiet --disable-pip-version-check --dest "$work/pip/srv/wheels" "$wheel"
rm "$work"/pip/srv/wheels/dengine-*
printf '[global]\nno-index = true\nfind-links = /srv/wheels\n' > "$work/pip/etc/pip.conf"

# Debian 12 has only Compose 1. The one of Debian 13 is a single file, which runs on both.
bootstrap --variant=extract --include=docker-compose trixie "$work/compose"

# In the place of python:slim. It has no compiler, so the Dockerfile has to install one.
bootstrap --variant=apt --include=python3-venv --customize-hook='set -e
    cp -a "$work"/pip/* "$1"
    mkdir "$1/srv/debs"
    chroot "$1" apt-get install -qq --download-only --no-install-recommends \
        -o Dir::Cache::Archives=/srv/debs gcc libc6-dev libnghttp2-dev
    (cd "$1/srv/debs" && rm -r partial && dpkg-scanpackages . > Packages 2> /dev/null)
    echo "deb [trusted=yes] file:/srv/debs ./" > "$1/etc/apt/sources.list"' \
    bookworm "$work/base.tar"

# The cloud kernel mounts an NVMe disk without an initrd.
INITRD=No bootstrap --variant=apt --include=linux-image-cloud-amd64,systemd-sysv,dbus,sudo,curl \
    --include=etcd-server,containernetworking-plugins,conntrack,iproute2,openssl \
    --include=python3-venv,docker.io,apparmor,nginx,openssh-server --customize-hook='set -e
    chroot "$1" useradd --create-home --shell /bin/bash --groups docker user
    chroot "$1" systemctl --quiet disable docker containerd etcd nginx ssh' \
    bookworm "$work/root"

cd "$work"
cp -a pip/* root
mv base.tar root/srv
install -D -t root/usr/libexec/docker/cli-plugins compose/usr/libexec/docker/cli-plugins/*compose
echo guest > root/etc/hostname
echo '127.0.0.1 localhost guest' > root/etc/hosts
: > root/etc/resolv.conf
echo 'user ALL=(ALL) NOPASSWD: ALL' > root/etc/sudoers.d/user
cd "$OLDPWD"
rm -rf --one-file-system "$root"
mv "$work/root" "$root"
touch "$root"
