#!/bin/bash
# SPDX-License-Identifier: GPL-3.0-or-later
# guest_kernel.sh DIR: put Debian's kernel and a first file system for guests into DIR, as vmlinuz and initrd.
# The kernel and the programs of its NFS server are downloaded and unpacked, never installed.
# Files that exist already are kept.
set -eu
here=$(dirname "$(readlink -f "$0")")
mkdir -p "$1"
cd "$1"
exec 9>lock
flock 9
if [ -s initrd ] && [ -z "$(find "$here"/guest_* -newer initrd)" ]; then exit 0; fi

if ! [ -d image ]; then
    package=$(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: \(linux-image-[0-9][^ ]*\).*/\1/p' | head -n 1)
    if [ -z "$package" ]; then
        apt-get -q update >&2
        package=$(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: \(linux-image-[0-9][^ ]*\).*/\1/p' | head -n 1)
    fi
    rm -f linux-image-*.deb
    apt-get -q download "$package" >&2
    rm -rf image.new
    dpkg-deb -x linux-image-*.deb image.new
    rm linux-image-*.deb
    # Since Debian 13, modules are only below /usr.
    [ -e image.new/lib ] || ln -s usr/lib image.new/lib
    mv image.new image
fi
if ! [ -d nfsd ]; then
    apt-get -q download nfs-kernel-server >&2
    dpkg-deb -x nfs-kernel-server_*.deb nfsd.new
    rm nfs-kernel-server_*.deb
    mv nfsd.new nfsd
fi
version=$(ls image/lib/modules)
[ -s "image/lib/modules/$version/modules.dep" ] || depmod -b image "$version"

rm -rf root
mkdir -p root/{bin,proc,sys,dev,modules}
cp "$(command -v busybox)" root/bin/busybox
for name in init agent; do install "$here/guest_$name" "root/$name"; done

# add_modules NAME...: copies them and what they need, and prints the files in the order for loading.
add_modules() {
    for module in virtio_pci virtio_net virtio_rng virtio_blk 9p 9pnet_virtio overlay "$@"; do
        modprobe -d image -S "$version" --show-depends "$module" 2>/dev/null || true
    done | awk '$1 == "insmod" && !seen[$2]++ { print $2 }' | while read -r file; do
        name=$(basename "$file" .xz)
        if [ "$name" = "$(basename "$file")" ]; then cp "$file" root/modules/; else xz -dc "$file" >"root/modules/$name"; fi
        echo "/modules/$name"
    done
}
add_modules softdog ocfs2 ocfs2_stack_o2cb ocfs2_dlmfs nfsv3 nfsv4 cifs cmac hmac md5 md4 sha256_generic sha512_generic \
    aes_generic ghash-generic ccm gcm ctr ecb des_generic nls_utf8 \
    bonding 8021q veth bridge crc32c_generic nf_tables inet_diag tcp_diag >root/modules/list
(cd root && find . | cpio -o -H newc --quiet | gzip -1) >initrd.new
cp image/boot/vmlinuz-* vmlinuz
mv initrd.new initrd
rm -r root
