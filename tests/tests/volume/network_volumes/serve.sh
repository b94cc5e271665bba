# Exports $1/nfs to all clients over NFSv4, and $1/smb as //files/share to the user "files" with
# password $2. The servers run in the host's network namespace, at address $3 on files0.
set -e
modprobe nfsd
mkdir -p "$1"/nfs/part "$1"/smb/part /var/lib/nfs/v4recovery /var/lib/samba /var/log/samba
for file in nfs/page nfs/part/page smb/page; do echo "of $file" >"$1/$file"; done
# The Samba user does not own these files.
chmod a+rx "$1"
chmod -R a+rwX "$1/smb"
grep -q " files$" /etc/hosts || echo "$3 files" >>/etc/hosts

touch /var/lib/nfs/etab /var/lib/nfs/rmtab
mount -t nfsd nfsd /proc/fs/nfsd
exportfs -i -o rw,fsid=0,no_root_squash,insecure,no_subtree_check "*:$1/nfs"
rpc.mountd -N 2 -N 3
echo '-3 +4' >/proc/fs/nfsd/versions
echo 'tcp 2049' >/proc/fs/nfsd/portlist
echo 2 >/proc/fs/nfsd/threads
# End the grace period, because no client has state to reclaim.
echo Y >/proc/fs/nfsd/v4_end_grace

grep -q ^files: /etc/passwd || echo 'files:x:1000:65534::/:/bin/false' >>/etc/passwd
own=/var/lib/samba
cat >$own/smb.conf <<END
[global]
    passdb backend = smbpasswd:$own/passwords
    private dir = $own
    lock directory = $own
    state directory = $own
    cache directory = $own
    pid directory = $own
    ncalrpc dir = $own/rpc
    log file = $own/log
    smb ports = 445
    disable netbios = yes
    load printers = no
    disable spoolss = yes
[share]
    path = $1/smb
    read only = no
    valid users = files
END
printf '%s\n' "$2" "$2" | smbpasswd -c $own/smb.conf -s -a files
smbd -D -s $own/smb.conf
