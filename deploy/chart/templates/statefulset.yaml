{{- $release := .Release.Name }}
{{- $domain := printf "%s.%s.svc" $release .Release.Namespace }}
{{- $tls := include "kontiki.tlsSecrets" . | fromJson }}
{{- $client := ternary "https" "http" (ne $tls.client "") }}
{{- $peer := ternary "https" "http" (ne $tls.peer "") }}
{{- $members := list }}
{{- $clients := list }}
{{- $replicas := int .Values.replicas }}
{{- $listed := int (.Values.members | default $replicas) }}
{{- if gt $listed $replicas }}
{{- fail "members must not exceed replicas" }}
{{- end }}
{{- /* With --reuse-values, the values that an older chart lacked are missing, so their defaults are here too. */}}
{{- $backup := .Values.backup | default dict }}
{{- $url := $backup.url | default ($backup.claim | empty | ternary "" "/backup") }}
{{- if and $url (not (regexMatch "^(?i:s3|gs|az)://" $url)) }}
{{- if not (and $backup.claim (hasPrefix "/backup/" (printf "%s/" (trimPrefix "file://" $url | clean)))) }}
{{- fail "backup.url must begin with s3://, gs:// or az://, or be a directory in /backup with backup.claim set" }}
{{- end }}
{{- end }}
{{- if and (not $url) (or $backup.secret $backup.keySecret $backup.maxLag $backup.snapshotInterval $backup.retention) }}
{{- fail "backup has settings, but is off: set backup.url or backup.claim" }}
{{- end }}
{{- if and .Values.drill (contains "-backup-url" (join " " .Values.flags)) }}
{{- fail "a drill must not write to an archive: remove --backup-url from flags" }}
{{- end }}
{{- $keyFile := $backup.keySecret | empty | ternary "" "/backup-key/backup.key" }}
{{- range .Values.extraEnv }}
{{- if has .name (list "NAME" "DATA" "CLUSTER" "CLIENTS" "BACKUP_KEY_FILE") }}
{{- fail (printf "the chart sets %s itself: remove it from extraEnv" .name) }}
{{- end }}
{{- if and $.Values.drill (eq .name "ETCD_BACKUP_URL") }}
{{- fail "a drill must not write to an archive: remove ETCD_BACKUP_URL from extraEnv" }}
{{- end }}
{{- end }}
{{- $needsTmp := true }}
{{- range .Values.extraVolumeMounts }}
{{- $needsTmp = and $needsTmp (ne (clean .mountPath) "/tmp") }}
{{- end }}
{{- $user := .Values.user | default 65532 }}
{{- include "keep-quorum" . }}
{{- range until $listed }}
{{- $members = append $members (printf "%s-%d=%s://%s-%d.%s:2380" $release . $peer $release . $domain) }}
{{- $clients = append $clients (printf "%s://%s-%d.%s:2379" $client $release . $domain) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $release | quote }}
  labels: {{ include "kontiki.labels" (list .) }}
  annotations: {{ include "kontiki.strings" (list .Values.annotations (dict "kontiki/members" $listed)) }}
spec:
  serviceName: {{ $release | quote }}
  replicas: {{ .Values.replicas }}
  # A new cluster starts only when all of its pods run.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ include "labels" . }}
  template:
    metadata:
      labels: {{ include "kontiki.labels" (list . .Values.podLabels) }}
      {{- with .Values.podAnnotations }}
      annotations: {{ include "kontiki.strings" (list .) }}
      {{- end }}
    spec:
      {{- with $backup.serviceAccount }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      automountServiceAccountToken: false
      # Else a release named etcd would give its members variables that begin with ETCD_.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 90 | toJson }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - {{ kindIs "map" . | ternary . (dict "name" (toString .)) | toJson }}
        {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{ include "kontiki.strings" (list .) }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{ toJson . }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- $ownPods := dict "matchLabels" (include "labels" $ | fromYaml) }}
        {{- range . }}
        - {{ set (deepCopy .) "labelSelector" (dig "labelSelector" $ownPods .) | toJson }}
        {{- end }}
      {{- end }}
      affinity:
        {{- range $kind, $rules := .Values.affinity }}
        {{ $kind | quote }}: {{ toJson $rules }}
        {{- end }}
        {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ include "labels" . }}
        {{- end }}
      securityContext:
        runAsNonRoot: true
        {{- if ne (toString $user) "none" }}
        runAsUser: {{ int64 $user }}
        runAsGroup: {{ .Values.group | default $user | int64 }}
        fsGroup: {{ .Values.group | default $user | int64 }}
        {{- else if .Values.group }}
        {{- fail "with user=none the platform chooses the group, too: unset group" }}
        {{- end }}
        fsGroupChangePolicy: {{ .Values.fsGroupChangePolicy | default "OnRootMismatch" }}
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: kontiki
          image: {{ .Values.image | quote }}
          workingDir: /data
          imagePullPolicy: IfNotPresent
          command: [kontiki-member]
          args:
            - --initial-cluster-token={{ .Release.Namespace }}-{{ $release }}
            {{- if or .Values.existing .Values.drill }}
            - --initial-cluster-state=existing
            {{- end }}
            - --listen-peer-urls={{ $peer }}://0.0.0.0:2380
            - --initial-advertise-peer-urls={{ $peer }}://$(NAME).{{ $domain }}:2380
            - --listen-client-urls={{ $client }}://0.0.0.0:2379
            - --advertise-client-urls={{ $client }}://$(NAME).{{ $domain }}:2379
            - --listen-metrics-urls=http://0.0.0.0:2381
            {{- if $tls.client }}
            - --client-cert-auth
            - --trusted-ca-file=/tls/client/ca.crt
            - --cert-file=/tls/client/tls.crt
            - --key-file=/tls/client/tls.key
            {{- end }}
            {{- if $tls.peer }}
            - --peer-client-cert-auth
            - --peer-trusted-ca-file=/tls/peer/ca.crt
            - --peer-cert-file=/tls/peer/tls.crt
            - --peer-key-file=/tls/peer/tls.key
            {{- end }}
            {{- range $flag, $value := dict "backup-url" $url "backup-key-file" $keyFile "backup-max-lag" $backup.maxLag "backup-snapshot-interval" $backup.snapshotInterval "backup-retention" $backup.retention "snap-db-interval" $backup.snapDbInterval }}
            {{- if not (or $.Values.drill (has (toString $value) (list "" "<nil>"))) }}
            - {{ printf "--%s=%v" $flag $value | replace "$" "$$" | quote }}
            {{- end }}
            {{- end }}
            {{- range .Values.flags }}
            - {{ . | quote }}
            {{- end }}
          {{- with $backup.secret }}
          envFrom: [{secretRef: {name: {{ . | quote }}}}]
          {{- end }}
          env:
            - name: NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: DATA, value: /data/member}
            - {name: CLUSTER, value: {{ join "," $members | quote }}}
            - {name: CLIENTS, value: {{ join "," $clients | quote }}}
            {{- if $tls.client }}
            - {name: ETCDCTL_CACERT, value: /tls/client/ca.crt}
            - {name: ETCDCTL_CERT, value: /tls/client/tls.crt}
            - {name: ETCDCTL_KEY, value: /tls/client/tls.key}
            {{- end }}
            {{- with $keyFile }}
            # For kontiki-restore. The server has a flag instead, which a drill does not get.
            - {name: BACKUP_KEY_FILE, value: {{ . }}}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ merge (include "kontiki.strings" (list (pick . "value")) | fromJson) (omit . "value") | toJson }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A member that reads much at its start, or waits for the others, is not killed for it.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 15
            failureThreshold: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- if $backup.claim }}
            - {name: backup, mountPath: /backup{{ if .Values.drill }}, readOnly: true{{ end }}}
            {{- end }}
            {{- if $tls.client }}
            - {name: client-tls, mountPath: /tls/client, readOnly: true}
            {{- end }}
            {{- if $tls.peer }}
            - {name: peer-tls, mountPath: /tls/peer, readOnly: true}
            {{- end }}
            {{- if $keyFile }}
            - {name: backup-key, mountPath: /backup-key, readOnly: true}
            {{- end }}
            {{- if $needsTmp }}
            - {name: kontiki-tmp, mountPath: /tmp}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- with $backup.claim }}
        - {name: backup, persistentVolumeClaim: {claimName: {{ . | quote }}}}
        {{- end }}
        {{- if $tls.client }}
        - {name: client-tls, secret: {secretName: {{ $tls.client | quote }}}}
        {{- end }}
        {{- if $tls.peer }}
        - {name: peer-tls, secret: {secretName: {{ $tls.peer | quote }}}}
        {{- end }}
        {{- with $backup.keySecret }}
        - name: backup-key
          secret:
            secretName: {{ . | quote }}
            items: [{key: {{ $backup.keyName | default "backup.key" | quote }}, path: backup.key}]
            # 0440: the pod's group may read it.
            defaultMode: 288
        {{- end }}
        {{- if $needsTmp }}
        - {name: kontiki-tmp, emptyDir: {}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  # Kubernetes refuses an upgrade that changes these, the selector, serviceName or podManagementPolicy.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storageClass }}
        {{- /* A value of two quotation marks asks for a volume without a class. */}}
        storageClassName: {{ toString . | trimAll `"'` | quote }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.storage | toJson }}}}
---
# Machines are emptied one at a time, so that a majority stays.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $release | quote }}
  labels: {{ include "kontiki.labels" (list .) }}
  annotations: {{ include "kontiki.strings" (list .Values.annotations) }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "labels" . }}
