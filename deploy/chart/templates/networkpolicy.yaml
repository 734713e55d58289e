{{- $policy := .Values.networkPolicy | default dict }}
{{- if $policy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{ include "kontiki.labels" (list .) }}
  annotations: {{ include "kontiki.strings" (list .Values.annotations) }}
spec:
  podSelector:
    matchLabels: {{ include "labels" . }}
  # Outgoing traffic stays open, for name servers and the backup's store.
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ include "labels" . }}
      ports: [{port: 2379}, {port: 2380}]
    {{- range $key, $port := dict "clients" 2379 "metrics" 2381 }}
    {{- /* An empty list gets no rule, because an empty `from` would admit everybody. */}}
    {{- with dig $key (list (dict "podSelector" dict)) $policy }}
    - from: {{ toJson . }}
      ports: [{port: {{ $port }}}]
    {{- end }}
    {{- end }}
{{- end }}
