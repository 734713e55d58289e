#!/usr/bin/env bash
# Pushes a release with tools/publish to a registry on loopback.
# shellcheck source=tests/advice/library
source "$ADVICE/library"

repository="$ADVICE/../.."
version="$(sed -n 's/^version: //p' "$repository/deploy/chart/Chart.yaml")"
tag="$(sed -n 's/^image: kontiki://p' "$repository/deploy/chart/values.yaml")"
registry=127.0.0.1:5000/team

# pack ARCHITECTURE TAG: packs an image without programs, as a machine of that architecture would.
pack() {
    mkdir -p bin root/{data,var/etcd,var/lib/etcd}
    echo "$1" >root/architecture
    printf '#!/bin/sh\necho %s\n' "$1" | install /dev/stdin bin/dpkg
    PATH="$PWD/bin:$PATH" "$repository/deploy/oci" root "$2" "kontiki-v$version-linux-$1.oci.tar"
}

test_one_tag_has_both_architectures_and_the_chart_names_it() {
    local architecture
    export HOME="$PWD" PLAIN_HTTP=1
    echo "{version: 0.1, storage: {filesystem: {rootdirectory: $PWD/store}}, http: {addr: '${registry%/*}'}}" >registry.yaml
    docker-registry serve registry.yaml >registry.log 2>&1 &
    eventually curl -sf "http://${registry%/*}/v2/"

    pack amd64 "$tag"
    refused "$repository/tools/publish" . "$registry"
    has_text said 'arm64.oci.tar is missing'
    pack arm64 other
    refused "$repository/tools/publish" . "$registry"
    has_text said "is not kontiki:$tag for arm64"
    refused "$repository/tools/publish" . team
    has_text said 'is no registry'
    [ ! -e store ]

    pack arm64 "$tag"
    "$repository/tools/publish" . "$registry" >outputs
    for architecture in amd64 arm64; do
        skopeo --override-arch $architecture inspect --tls-verify=false "docker://$registry/kontiki:$tag" >image
        [ "$(jq -r .Architecture image)" = $architecture ]
        grep -Fx "image-digest=$(jq -r .Digest image)" outputs
    done
    helm template db "oci://$registry/charts/kontiki" --version "$version" --plain-http >said 2>&1
    has_text said "image: \"$registry/kontiki:$tag\""
    has_text said "Digest: $(sed -n 's/^chart-digest=//p' outputs)"
}
