# Three members for Kubernetes, without Helm: kubectl apply -f deploy/kubernetes.yaml
#
# The image is that of `make dist`: load it on each node, or name your registry's copy. The chart also has TLS, backup, a NetworkPolicy and more.

# Clients use this one: it has the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: kontiki-client
  labels: &labels {app.kubernetes.io/name: kontiki, app.kubernetes.io/instance: kontiki}
spec:
  selector: *labels
  ports:
    - {name: client, port: 2379}
---
# It gives each member a name of its own, also before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: kontiki
  labels: &labels {app.kubernetes.io/name: kontiki, app.kubernetes.io/instance: kontiki}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: *labels
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
# Machines are emptied one at a time, so that a majority stays.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kontiki
  labels: &labels {app.kubernetes.io/name: kontiki, app.kubernetes.io/instance: kontiki}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: *labels
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kontiki
  labels: &labels {app.kubernetes.io/name: kontiki, app.kubernetes.io/instance: kontiki}
spec:
  serviceName: kontiki
  replicas: 3
  # A new cluster starts only when all of its pods run.
  podManagementPolicy: Parallel
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
      annotations: {}
    spec:
      automountServiceAccountToken: false
      # Else a service named etcd would give the members variables that begin with ETCD_.
      enableServiceLinks: false
      # Covers the longest stop.
      terminationGracePeriodSeconds: 90
      # Fill these in as your cluster needs.
      imagePullSecrets: []
      priorityClassName: ""
      nodeSelector: {}
      tolerations: []
      topologySpreadConstraints: []
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: *labels
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: kontiki
          image: kontiki:3.7.4-kontiki.0.6.0
          workingDir: /data
          imagePullPolicy: IfNotPresent
          # Managed membership: docs/guides/kubernetes.md says how to scale, and what happens when a volume is lost.
          command: [kontiki-member]
          args:
            - --listen-peer-urls=http://0.0.0.0:2380
            - --initial-advertise-peer-urls=http://$(NAME).kontiki:2380
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(NAME).kontiki:2379
            - --listen-metrics-urls=http://0.0.0.0:2381
          env:
            - name: NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: DATA, value: /data/member}
            - name: CLUSTER
              value: "kontiki-0=http://kontiki-0.kontiki:2380,kontiki-1=http://kontiki-1.kontiki:2380,\
                kontiki-2=http://kontiki-2.kontiki:2380"
            - name: CLIENTS
              value: "http://kontiki-0.kontiki:2379,http://kontiki-1.kontiki:2379,http://kontiki-2.kontiki:2379"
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
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: kontiki-tmp, mountPath: /tmp}
      volumes:
        - {name: kontiki-tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 8Gi}}
