#!/usr/bin/env bash
# Builds a small Debian cloud image from Debian's packages, for the tests with a real guest:
#
#   scripts/debian_image.sh [DIR]
#
# Writes `disk.qcow2` to DIR (default target/debian-image), and its `vmlinuz` and `initrd`. Like the
# official image, the disk boots by BIOS and has cloud-init, but no user and no SSH host key. Needs
# root, mmdebstrap, mke2fs and qemu-img, and takes a few minutes.
set -euo pipefail
cd "$(dirname "$0")/.."
to=$(realpath -m "${1:-${CARGO_TARGET_DIR:-target}/debian-image}")
if [ "$to/disk.qcow2" -nt scripts/debian_image.sh ]; then
    exit 0
fi
PATH=$PATH:/usr/sbin:/sbin
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 755 "$work"
root=$work/root

# Files that must be there before the packages are configured.
mkdir -p "$work"/first/etc/initramfs-tools/conf.d "$work"/first/usr/share/initramfs-tools/modules.d
printf '%s\n' MODULES=list COMPRESS=zstd COMPRESSLEVEL=1 RESUME=none FSTYPE=ext4 \
    >"$work/first/etc/initramfs-tools/conf.d/small"
printf '%s\n' virtio_pci virtio_mmio virtio_blk ext4 >"$work/first/usr/share/initramfs-tools/modules.d/virtio"
echo 'LABEL=root / ext4 defaults 0 0' >"$work/first/etc/fstab"

packages=(
    linux-image-cloud-amd64 initramfs-tools zstd grub-pc-bin systemd-sysv udev dbus netplan.io iproute2
    systemd-resolved cloud-init cloud-guest-utils fdisk e2fsprogs openssh-server sudo qemu-guest-agent
)
mmdebstrap --variant=apt --include="${packages[*]}" \
    --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' \
    --dpkgopt='path-exclude=/usr/share/locale/*' --setup-hook="sync-in $work/first /" \
    trixie "$root" http://deb.debian.org/debian
rm -f "$root"/etc/ssh/ssh_host_*
echo debian >"$root/etc/hostname"
echo 'locale: false' >"$root/etc/cloud/cloud.cfg.d/10_no_locale.cfg"

cat >"$root/tmp/grub.cfg" <<GRUB
set root=(hd0,msdos1)
linux /vmlinuz root=LABEL=root rw console=ttyS0 quiet no_timer_check
initrd /initrd.img
boot
GRUB
chroot "$root" grub-mkimage -O i386-pc -p /boot -c /tmp/grub.cfg -o /tmp/core.img biosdisk part_msdos ext2 linux
truncate -s 1536M "$root/tmp/disk"
echo '2048,,L,*' | chroot "$root" sfdisk --quiet --no-reread --no-tell-kernel /tmp/disk
mv "$root"/tmp/{disk,core.img,grub.cfg} "$work"
dd if="$root/usr/lib/grub/i386-pc/boot.img" of="$work/disk" bs=440 count=1 conv=notrunc status=none
dd if="$work/core.img" of="$work/disk" bs=512 seek=1 conv=notrunc status=none
mke2fs -q -F -t ext4 -L root -d "$root" -E offset=$((1 << 20)),nodiscard "$work/disk" 1535M

mkdir -p "$to"
install -m 644 "$root"/boot/vmlinuz-* "$to/vmlinuz"
install -m 644 "$root"/boot/initrd.img-* "$to/initrd"
qemu-img convert -f raw -O qcow2 "$work/disk" "$to/disk.part"
# Written last, because its existence means that everything is complete.
mv "$to/disk.part" "$to/disk.qcow2"
echo "debian_image: the image is in $to"
