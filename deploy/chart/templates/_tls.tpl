{{- /* The names of the Secrets for the client port and the peer port, as JSON. A port without TLS has an empty name. */}}
{{- define "kontiki.tlsSecrets" }}
{{- $secrets := dict }}
{{- range $port := list "client" "peer" }}
{{- $name := get ($.Values.tls | default dict) $port | default "" }}
{{- if get ($.Values.certManager | default dict) $port }}
{{- if $name }}
{{- fail (printf "tls.%s and certManager.%s both name a certificate: unset one of them" $port $port) }}
{{- end }}
{{- $name = printf "%s-%s-tls" $.Release.Name $port }}
{{- end }}
{{- $_ := set $secrets $port $name }}
{{- end }}
{{- toJson $secrets }}
{{- end }}
