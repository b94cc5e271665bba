# Round-trips image and container archives between Shoal ($X) and Docker ($D), $SKOPEO and $PODMAN.
set -eux -o pipefail
$X run --name n1 busybox sh -c 'echo text >/f; ln /f /g; chown 7:8 /f; rm /etc/group'
$X commit n1 own:1
$X save own:1 -o own.tar
layers() { "$@" inspect -f '{{.RootFS.Layers}}' own:1; }
id=$($X inspect -f '{{.Id}}' own:1) layers=$(layers $X)
is_whole() { [ "$("$1" run --rm --network none "$2" sh -c 'cat /g; stat -c %u:%g /g; ! test -e /etc/group' | xargs)" = "text 7:8" ]; }
back() {
    $X rmi -f own:1
    $X load -i "$1"
    [ "$(layers $X)" = "$layers" ]
    is_whole $X own:1
}

$D load -i own.tar
[ "$($D inspect -f '{{.Id}}' own:1)" = "$id" ]
is_whole $D own:1
$D save own:1 -o docker.tar
back docker.tar
[ "$($X inspect -f '{{.Id}}' own:1)" = "$id" ]

$X export n1 | $D import - flat:1
is_whole $D flat:1
$D export "$($D create flat:1 true)" | $X import - flat:2
is_whole $X flat:2

name=docker.io/library/own:1
# Podman needs a signature policy, and the host may have none.
mkdir -p ~/.config/containers
echo '{"default": [{"type": "insecureAcceptAnything"}]}' >~/.config/containers/policy.json
podman=("$PODMAN" --root "$PWD/root" --runroot "$PWD/run" --tmpdir "$PWD/tmp" --storage-driver vfs --events-backend none --cgroup-manager cgroupfs)
for format in docker-archive oci-archive; do
    "$SKOPEO" --insecure-policy copy -q "$format:own.tar" "$format:skopeo-$format.tar:$name"
    back "skopeo-$format.tar"
    "${podman[@]}" load -q -i own.tar
    "${podman[@]}" save -q --format $format -o "podman-$format.tar" $name
    back "podman-$format.tar"
done
