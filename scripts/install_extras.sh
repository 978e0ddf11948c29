#!/usr/bin/env bash
# Installs programs that tests need besides Rust: QEMU, passt, binutils, Nix, iproute2, Chromium and
# promtool. As root on Debian, it installs missing programs. Elsewhere, it prints their packages.
#
# Tests skip what they cannot run, so this script always succeeds.
set -euo pipefail

declare -A package=(
    [qemu-system-x86_64]=qemu-system-x86 [qemu-img]=qemu-utils [as]=binutils [nix]=nix-bin [ip]=iproute2
    [ssh]=openssh-client [passt]=passt [chromium]=chromium [chromedriver]=chromium-driver
    [gpg]=gpg [gpg-agent]=gpg-agent [gpgv]=gpgv [xz]=xz-utils [zstd]=zstd [strace]=strace
)
look() {
    missing=()
    for program in "${!package[@]}"; do
        command -v "$program" >/dev/null || missing+=("${package[$program]}")
    done
}
install() {
    errors=$(apt-get "${options[@]}" install -y --no-install-recommends "${missing[@]}" 2>&1 >/dev/null)
}
export DEBIAN_FRONTEND=noninteractive
options=(-qq -o Acquire::Retries=1 -o Acquire::http::Timeout=20 -o DPkg::Lock::Timeout=60)
# Twice, because installing one version of QEMU may remove the tools of another.
install_packages() {
    local _
    for _ in 1 2; do
        look
        if [ ${#missing[@]} -eq 0 ]; then
            return
        fi
        if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
            echo "extras: to run all tests, install these Debian packages or their equivalents: ${missing[*]}"
            return
        fi
        if install || { apt-get "${options[@]}" update >/dev/null 2>&1 && install; }; then
            echo "extras: installed ${missing[*]}"
        else
            echo "extras: ${missing[*]} cannot be installed: tests that need them will be skipped"
            echo "extras: apt-get says: ${errors##*$'\n'}"
            return
        fi
    done
}
install_packages

# The passt of Debian 12 is too old. conda-forge has a newer one.
if [[ $(passt --help 2>&1) != *--map-host-loopback* && $(id -u) -eq 0 ]] && command -v micromamba >/dev/null; then
    if micromamba create --quiet --yes --prefix /opt/passt --channel conda-forge passt >/dev/null 2>&1; then
        ln -sf /opt/passt/bin/passt /usr/local/bin/passt
        echo "extras: installed a newer passt"
    else
        echo "extras: a newer passt cannot be installed (offline?): the test that needs it will be skipped"
    fi
fi

# Only one program of a package, because the package also starts a server.
install_program() {
    local folder result=0
    folder=$(mktemp -d)
    (cd "$folder" && apt-get "${options[@]}" download "$2" && dpkg -x ./*.deb . &&
        cp "usr/bin/$1" /usr/local/bin/) >/dev/null 2>&1 || result=$?
    rm -r "$folder"
    return $result
}
for pair in promtool:prometheus docker-registry:docker-registry; do
    program=${pair%:*}
    if command -v "$program" >/dev/null; then
        continue
    elif [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null && install_program "$program" "${pair#*:}"; then
        echo "extras: installed $program"
    else
        echo "extras: $program (Debian package ${pair#*:}) is missing: tests that need it will be skipped"
    fi
done
