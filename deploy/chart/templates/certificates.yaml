{{- $manager := .Values.certManager | default dict }}
{{- $release := .Release.Name }}
{{- $secrets := include "kontiki.tlsSecrets" . | fromJson }}
{{- $labels := include "kontiki.labels" (list .) }}
{{- $annotations := include "kontiki.strings" (list .Values.annotations) }}
{{- $clusterDomain := $manager.clusterDomain | default "cluster.local" }}
{{- with $manager.clientIssuer }}
{{- if not $manager.client }}
{{- fail "certManager.clientIssuer is set, but client TLS is off: set certManager.client" }}
{{- end }}
{{- if eq (required "certManager.clientIssuer needs a name" .name) (printf "%s-peer-ca" $release) }}
{{- fail "with the peers' CA, each client could act as a member: choose another certManager.clientIssuer" }}
{{- end }}
{{- end }}
{{- if or $manager.peer (and $manager.client (not $manager.clientIssuer)) }}
---
# It only lets each CA sign itself, so the CAs have no common root.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $release }}-self-signed
  labels: {{ $labels }}
  annotations: {{ $annotations }}
spec:
  selfSigned: {}
{{- end }}
{{- range $port := list "client" "peer" }}
{{- if get $manager $port }}
{{- $ca := printf "%s-%s-ca" $release $port }}
{{- $issuer := dict "name" $ca "kind" "Issuer" }}
{{- /* Peers never use an issuer of the user's: two issuers often share a root, and that root would end up in ca.crt. */}}
{{- if and (eq $port "client") $manager.clientIssuer }}
{{- $issuer = $manager.clientIssuer }}
{{- else }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $ca }}
  labels: {{ $labels }}
  annotations: {{ $annotations }}
spec:
  isCA: true
  commonName: {{ $ca }}
  secretName: {{ $ca }}
  duration: 87600h0m0s
  # A renewal with a new key would invalidate the certificates in use.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $release }}-self-signed, kind: Issuer}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $ca }}
  labels: {{ $labels }}
  annotations: {{ $annotations }}
spec:
  ca: {secretName: {{ $ca }}}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $release }}-{{ $port }}
  labels: {{ $labels }}
  annotations: {{ $annotations }}
spec:
  commonName: {{ $release }}-member
  secretName: {{ get $secrets $port }}
  {{- with $manager.duration }}
  duration: {{ . | quote }}
  {{- end }}
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, server auth, client auth]
  # Wildcards cover the pods of a later scale-up.
  dnsNames:
    - "*.{{ $release }}.{{ $.Release.Namespace }}.svc"
    - "*.{{ $release }}.{{ $.Release.Namespace }}.svc.{{ $clusterDomain }}"
    {{- if eq $port "client" }}
    - {{ $release }}-client
    - {{ $release }}-client.{{ $.Release.Namespace }}
    - {{ $release }}-client.{{ $.Release.Namespace }}.svc
    - {{ $release }}-client.{{ $.Release.Namespace }}.svc.{{ $clusterDomain }}
    - localhost
  # For `ctl` inside a pod, and for `kubectl port-forward`.
  ipAddresses: [127.0.0.1]
    {{- end }}
  issuerRef: {{ toJson $issuer }}
{{- end }}
{{- end }}
