#!/bin/bash
# Builds the images of the pods outside the emulator, where that is quick: images.sh TREE TAG
# TREE is the guest's file system, with the base image and a checkout.
set -euo pipefail
tree=$(realpath "$1") tag=docker.io/library/$2
work=$(mktemp -d "$tree.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
buildah() { command buildah --root "$work/root" --runroot "$work/run" --storage-driver vfs "$@"; }
export BUILDAH_ISOLATION=chroot BUILDAH_FORMAT=docker
mkdir "$tree/srv/images"

base=$(buildah from scratch)
buildah add --quiet "$base" "$tree/srv/base.tar" /
buildah commit --quiet --rm "$base" base
cd "$tree/home/user/dengine"
buildah build --quiet --pull-never --http-proxy=false --build-arg BASE=localhost/base \
    --build-arg PACKAGE="$(echo dist/*.whl)" --tag "docker-archive:$tree/srv/images/dengine.tar:$tag" .

cc -static -x c -o "$work/pause" - <<< 'int pause(void); int main(void) { return pause(); }'
pause=$(buildah from scratch)
buildah add --quiet "$pause" "$work/pause" /pause
buildah config --entrypoint '["/pause"]' "$pause"
buildah commit --quiet "$pause" "docker-archive:$tree/srv/images/pause.tar:docker.io/library/pause:1"
