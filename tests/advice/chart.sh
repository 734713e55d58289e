#!/usr/bin/env bash
# Upgrades of the chart, with Kubernetes' API server and StatefulSet controller. No kubelet runs: the test says which pods are ready.
# shellcheck source=tests/advice/library
source "$ADVICE/library"

# api PATH [CURL_OPTION...]: a request in the default namespace.
api() { curl -sfk -H 'Authorization: Bearer token' "https://127.0.0.1:6443/${group:-api}/v1/namespaces/default/$1" "${@:2}"; }
patch() { api "$1" -o /dev/null -X PATCH -H 'Content-Type: application/merge-patch+json' -d "$2"; }
set_strategy() { group=apis/apps patch statefulsets/db '{"spec": {"updateStrategy": {"type": "'"$1"'", "rollingUpdate": null}}}'; }

start_kubernetes() {
    start_cluster 1
    certificate api
    echo token,admin,1,system:masters >tokens
    kube-apiserver --etcd-servers http://127.0.0.1:2379 --{bind,advertise}-address=127.0.0.1 --endpoint-reconciler-type none \
        --tls-cert-file api.crt --{tls-private,service-account-signing}-key-file=api.key --service-account-key-file api.crt \
        --token-auth-file tokens --service-account-issuer test --disable-admission-plugins ServiceAccount >api.log 2>&1 &
    export KUBECONFIG="$PWD/config" HOME="$PWD"
    cat >config <<END
{"clusters": [{"name": "test", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority": "api.crt"}}],
 "users": [{"name": "test", "user": {"token": "token"}}],
 "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}], "current-context": "test"}
END
    eventually api '' -o /dev/null
    kube-controller-manager --kubeconfig config --controllers statefulset --leader-elect=false --secure-port 0 >controller.log 2>&1 &
}

upgrade() { helm upgrade --install db "$ADVICE/../../deploy/chart" --set "$1"; }
is_observed() { group=apis/apps api statefulsets/db | jq -e '.status.observedGeneration == .metadata.generation'; }
has_image() { [ "$(api "pods/db-$1" | jq -r '.spec.containers[0].image')" = "$2" ]; }

# set_ready POD IMAGE [False]: waits until a pod has this image, and reports its readiness.
set_ready() {
    eventually has_image "$1" "$2"
    patch "pods/db-$1/status" '{"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "'"${3:-True}"'"}]}}'
}

test_no_upgrade_takes_the_quorum() {
    start_kubernetes
    upgrade image=first
    set_ready 2 first; set_ready 1 first; set_ready 0 first False

    refused upgrade image=second
    has_text said 'db-0 is not ready*OnDelete, upgrade, delete that pod'
    set_strategy OnDelete
    upgrade image=second
    eventually is_observed
    api pods/db-0 -o /dev/null -X DELETE
    set_ready 0 second
    has_image 1 first; has_image 2 first
    set_strategy RollingUpdate
    set_ready 2 second; set_ready 1 second

    # Bad values stop at the last pod, and can be taken back.
    upgrade image=bad
    set_ready 2 bad False
    upgrade image=second
    # The controller may be deleting it, too.
    api pods/db-2 -o /dev/null -X DELETE || true
    set_ready 2 second

    refused upgrade image=second,replicas=2
    has_text said 'first upgrade with replicas=3,members=2, wait for the rollout, then set replicas=2'
    upgrade image=third,replicas=3,members=2
    refused upgrade image=third,replicas=2,members=2
    has_text said 'wait until the rollout is complete'
    for pod in 2 1 0; do set_ready "$pod" third; done
    eventually upgrade image=third,replicas=2,members=2
}

# expect PATH: each line of the input is a condition in jq, which this object must meet. In it, $pod is the pods' template.
expect() {
    local condition
    eventually api "$1" -o object
    while read -r condition; do
        jq -e ".spec.template as \$pod | $condition" object >/dev/null || fail "$1 does not meet: $condition"
    done
}

# The definition has no schema, so it only lets the API server store PodMonitors.
define_pod_monitors() {
    curl -sfk -H 'Authorization: Bearer token' -H 'Content-Type: application/yaml' -o /dev/null --data-binary @- \
        https://127.0.0.1:6443/apis/apiextensions.k8s.io/v1/customresourcedefinitions <<END
metadata: {name: podmonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: PodMonitor, plural: podmonitors}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
END
}

test_new_values_apply_to_a_release_with_old_ones() {
    local chart="$ADVICE/../../deploy/chart" values="$ADVICE/../fixtures/chart" object
    start_kubernetes
    eventually define_pod_monitors
    cp -r "$chart" old && cp "$values/values-0.4.yaml" old/values.yaml
    # YAML would take this name for a boolean.
    helm install on ./old --set 'storageClass=""'
    helm upgrade on "$chart" --reuse-values
    group=apis/apps expect statefulsets/on <<'END'
$pod.spec | .terminationGracePeriodSeconds == 90 and .containers[0].image == "kontiki:latest"
.spec.selector.matchLabels == {"app.kubernetes.io/name": "kontiki", "app.kubernetes.io/instance": "on"}
.spec.volumeClaimTemplates[0].spec.storageClassName == ""
END
    group=apis/monitoring.coreos.com expect podmonitors <<<'.items == []'

    helm upgrade on "$chart" --reuse-values --values "$values/scheduling.yaml"
    group=apis/apps expect statefulsets/on <<'END'
.metadata.annotations["kontiki/members"] == "3"
$pod.metadata.labels == .spec.selector.matchLabels + {account: "12345678", empty: ""}
$pod.metadata.annotations == {inject: "false"}
$pod.spec | .imagePullSecrets == [{name: "first"}, {name: "second"}] and .volumes[0].secret.secretName == "true"
$pod.spec | .nodeSelector == {ssd: "true"} and .priorityClassName == "123" and .terminationGracePeriodSeconds == 120
$pod.spec.tolerations[0] | .value == "no" and .tolerationSeconds == 1000000
$pod.spec.affinity | keys == ["nodeAffinity", "podAntiAffinity"]
[$pod.spec.topologySpreadConstraints[].labelSelector] == [.spec.selector, {matchLabels: {a: "b"}}]
END
    group=apis/monitoring.coreos.com expect podmonitors/on <<END
.metadata.labels.release == "prometheus" and .spec.selector == $(jq -c .spec.selector object)
.spec.podMetricsEndpoints[0] | .interval == "15s" and .port == $(jq '.. | select(.containerPort? == 2381).name' object)
END
    for object in api:services/on{,-client} apis/{apps:statefulsets,policy:poddisruptionbudgets,monitoring.coreos.com:podmonitors}/on; do
        group="${object%:*}" expect "${object#*:}" <<'END'
.metadata | .labels.account == "12345678" and .annotations.note == "a: {{ .b }} #\"c\"\n---\n<no value>"
END
    done
    helm install together "$chart" --set-json 'affinity={"podAntiAffinity": {}}'
    group=apis/apps expect statefulsets/together <<<'.spec.template.spec.affinity == {podAntiAffinity: {}}'

    # The API server also accepts the plain manifest. Helm stands in for kubectl.
    rm old/templates/* && cp "$chart/../kubernetes.yaml" old/templates/
    helm install plain ./old
}

test_release_of_0_5_upgrades_with_and_without_new_values() {
    local chart="$ADVICE/../../deploy/chart" values="$ADVICE/../fixtures/chart"
    start_kubernetes
    cp -r "$chart" old && cp "$values/values-0.5.yaml" old/values.yaml && rm old/values.schema.json
    helm install db ./old --set tls.client=both,tls.peer=both,tls.peers=typo

    # The schema also finds what an older chart has ignored. These are the guide's steps.
    refused helm upgrade db "$chart" --reuse-values
    has_text said peers
    helm get values db --all --output yaml | grep -v peers: >values.yaml
    helm upgrade db ./old --values values.yaml

    helm upgrade db "$chart" --reuse-values >said
    has_text said 'WARNING: both ports trust the same CA'
    # The fields that Kubernetes lets no upgrade change are those of release 0.5.
    group=apis/apps expect statefulsets/db <<'END'
.spec | .serviceName == "db" and .podManagementPolicy == "Parallel"
.spec.selector == {matchLabels: {"app.kubernetes.io/name": "kontiki", "app.kubernetes.io/instance": "db"}}
[.spec.volumeClaimTemplates[].metadata | .name, .labels, .annotations] == ["data", null, null]
$pod.spec.securityContext | [.runAsUser, .runAsGroup, .fsGroup, .fsGroupChangePolicy] == [65532, 65532, 65532, "OnRootMismatch"]
$pod.spec | .containers[0].volumeMounts[-1] == {name: .volumes[-1].name, mountPath: "/tmp"} and .volumes[-1].emptyDir == {}
$pod.spec.containers[0].env | all(.name != "ETCDCTL_ENDPOINTS")
END
    group=apis/networking.k8s.io expect networkpolicies <<<'.items == []'

    helm upgrade db "$chart" --reuse-values --values "$values/extras.yaml"
    group=apis/apps expect statefulsets/db <<'END'
$pod.spec.securityContext | [.runAsUser, .runAsGroup, .fsGroup, .fsGroupChangePolicy] == [1000680000, 2000, 2000, "Always"]
$pod.spec.containers[0].env[-2:] | .[0].value == "8589934592" and .[1].valueFrom.fieldRef.fieldPath == "spec.nodeName"
[$pod.spec.containers[0].volumeMounts[].mountPath] == ["/data", "/tls/client", "/tls/peer", "/backup-key", "/tmp/"]
$pod.spec.containers[0].args | index("--backup-key-file=/backup-key/backup.key")
$pod.spec.volumes[2].secret | .secretName == "123" and .items == [{key: "age.txt", path: "backup.key"}]
END
    group=apis/networking.k8s.io expect networkpolicies/db <<'END'
.spec.podSelector as $own | [.spec.ingress[] | [.from, .ports[].port]] == [[[{podSelector: $own}], 2379, 2380], [[{podSelector: {}}], 2379]]
END
    helm upgrade db "$chart" --reuse-values --set user=none,group=0
    group=apis/apps expect statefulsets/db <<<'.spec.template.spec.securityContext | keys == ["fsGroupChangePolicy", "runAsNonRoot", "seccompProfile"]'
}

render() { helm template db "$ADVICE/../../deploy/chart" "$@"; }
# as_json: turns the YAML documents of the input into a list. Debian's Python has PyYAML, which Ansible depends on.
as_json() { /usr/bin/python3 -c 'import json, sys, yaml; json.dump([*filter(None, yaml.safe_load_all(sys.stdin))], sys.stdout)'; }

test_misspelled_and_conflicting_values_are_refused() {
    local values text
    while read -r values text; do
        refused render --set "$values"
        has_text said "$text"
    done <<'END'
tls.peers=a peers
replica=5 replica
backup.key=a key
certManager.peers=true peers
resources.limit.memory=1Gi limit
networkPolicy.clients[0].podSelector.matchLabel.a=b matchLabel
user=0 user
user=none,group=5 unset group
backup.keySecret=a set backup.url or backup.claim
extraEnv[0].name=DATA remove it from extraEnv
drill=true,extraEnv[0].name=ETCD_BACKUP_URL a drill must not
tls.peer=a,certManager.peer=true unset one of them
certManager.clientIssuer.name=a set certManager.client
certManager.client=true,certManager.clientIssuer.name=db-peer-ca choose another certManager.clientIssuer
END
    refused render --set-string drill=false

    mkdir -p parent/charts && cp -r "$ADVICE/../../deploy/chart" parent/charts/kontiki
    echo '{apiVersion: v2, name: parent, version: 1.0.0, dependencies: [{name: kontiki, condition: kontiki.enabled}]}' >parent/Chart.yaml
    helm template db ./parent --set global.a=b,kontiki.enabled=true >said
    has_text said 'kind: StatefulSet'
}

# issue CERTIFICATE DIRECTORY: does cert-manager's work for a Certificate of objects.json, and for its CA.
issue() {
    local spec ca
    spec="$(jq --arg name "$1" '.[] | select(.kind == "Certificate" and .metadata.name == $name).spec' objects.json)"
    ca="$(jq -er --argjson spec "$spec" '.[] | select(.kind == "Issuer" and .metadata.name == $spec.issuerRef.name).spec.ca.secretName' objects.json)"
    [ -e "$ca.crt" ] || certificate "$ca"
    mkdir -p "$2" && cp "$ca.crt" "$2/ca.crt"
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -CA "$ca.crt" -CAkey "$ca.key" -keyout "$2/tls.key" -out "$2/tls.crt" \
        -subj "/CN=$(jq -r .commonName <<<"$spec")" -addext basicConstraints=CA:false \
        -addext "subjectAltName=$(jq -r '["DNS:" + .dnsNames[], "IP:" + .ipAddresses[]?] | join(",")' <<<"$spec")"
}

test_certificates_admit_ctl_in_a_pod_and_keep_clients_off_the_peer_port() {
    local port container flags variables host=db-0.db.default.svc
    render --set replicas=1,certManager.client=true,certManager.peer=true | sed "s| /tls/| $PWD/tls/|; s|=/tls/|=$PWD/tls/|" | as_json >objects.json
    for port in client peer; do issue "db-$port" "tls/$port"; done
    jq -e '[.[] | select(.kind == "Certificate" and (.spec.isCA | not)).spec.secretName] == [.. | .secret?.secretName // empty]' objects.json
    echo "127.0.0.1 $host.cluster.local $host" >hosts
    mount --bind hosts /etc/hosts

    container="$(jq '.[] | select(.kind == "StatefulSet").spec.template.spec.containers[0]' objects.json)"
    mapfile -t flags < <(jq -r '.args[] | sub("\\$\\(NAME\\)"; "db-0")' <<<"$container")
    mapfile -t variables < <(jq -r '.env[] | select(.value) | "\(.name)=\(.value)"' <<<"$container")
    in_pod() { env "${variables[@]}" NAME=db-0 DATA=data "$@"; }
    in_pod "$ADVICE/../../deploy/member" "${flags[@]}" >m1.log 2>&1 &
    eventually in_pod kontiki ctl member list
    in_pod kontiki ctl member list --endpoints $host:2379

    ask_peer_port() { curl -sf --cacert tls/peer/ca.crt --cert "tls/$1/tls.crt" --key "tls/$1/tls.key" https://$host:2380/members; }
    ask_peer_port peer
    refused ask_peer_port client

    # An issuer of the user's signs for the client port only.
    render --set certManager.client=true,certManager.peer=true,certManager.clientIssuer.name=company | as_json |
        jq -e '[.[] | select(.kind == "Certificate").spec.issuerRef.name] == ["company", "db-self-signed", "db-peer-ca"]'
}

test_restore_gets_the_key_also_in_a_drill() {
    local key
    render --set drill=true,backup.claim=shared,backup.keySecret=key | as_json >objects.json
    not grep -e --backup- objects.json
    key="$(jq -er '.. | select(.name? == "BACKUP_KEY_FILE").value' objects.json)"
    # This stands in for the binary, and prints its arguments.
    mkdir bin && ln -s /bin/echo bin/kontiki
    restore() { PATH="$PWD/bin:$PATH" NAME=a DATA=data CLUSTER=a=http://a:2380 "$ADVICE/../../deploy/restore" /backup "$@" >said; }
    BACKUP_KEY_FILE="$key" restore
    has_text said "--backup-key-file /backup-key/backup.key /backup"
    BACKUP_KEY_FILE="$key" restore --backup-key-file=/tmp/old.key
    not has_text said "$key"
    restore
    not has_text said --backup-key-file
}
