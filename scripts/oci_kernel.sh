#!/usr/bin/env bash
# Downloads the Debian packages of the image `oci-kernel`, for the test that boots an OCI image:
#
#   scripts/oci_kernel.sh
#
# Writes them to target/oci-kernel. Installs nothing and needs no root.
set -euo pipefail
cd "$(dirname "$0")/.."
catalogue=src/blixard/src/hypervisor/image_store/sources/catalogue.toml
to=${CARGO_TARGET_DIR:-$PWD/target}/oci-kernel
snapshot=$(grep -o 'https://snapshot[^"]*' "$catalogue")
mkdir -p "$to"
# The daemon verifies the packages, so they may come through apt's proxy.
download() {
    /usr/lib/apt/apt-helper -qq -o APT::Sandbox::User="$(id -un)" download-file "$1" "$to/partial" &&
        mv "$to/partial" "$to/${1##*/}"
}
grep -o 'pool/[^"]*\.deb' "$catalogue" | while read -r path; do
    rm -f "$to/partial"
    [ -e "$to/${path##*/}" ] || download "http://deb.debian.org/debian/$path" || download "$snapshot$path"
done
echo "oci_kernel: the packages are in $to"
