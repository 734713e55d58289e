package main

import (
	"bytes"
	"encoding/json"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
)

// An object as the API server stores it, and as it returns it in JSON.
type sample struct {
	Stored []byte `json:"stored"`
	JSON   string `json:"json"`
}

var manifests = []string{
	`{"apiVersion": "v1", "kind": "Pod",
	  "metadata": {"name": "web-0", "namespace": "shop", "creationTimestamp": "2025-03-01T10:00:00Z",
	    "labels": {"app": "web", "empty": ""},
	    "managedFields": [{"manager": "kubectl", "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {}}}]},
	  "spec": {"priority": -5, "enableServiceLinks": false, "terminationGracePeriodSeconds": 0,
	    "volumes": [{"name": "config", "configMap": {"name": "web"}}, {"name": "tmp", "emptyDir": {}}],
	    "containers": [{"name": "web", "image": "nginx:1.27", "args": ["-g", ""], "ports": [{"containerPort": 80}],
	      "resources": {"limits": {"cpu": "500m", "memory": "1Gi"}},
	      "readinessProbe": {"httpGet": {"path": "/", "port": "http"}}}],
	    "securityContext": {"supplementalGroups": [1, 2]}},
	  "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}`,
	`{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "web"},
	  "data": {"nginx.conf": "server {\n  listen 80;\n}\n", "grüße": "<b>"}, "binaryData": {"icon": "AP8="}}`,
	`{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}, "type": "Opaque", "data": {"word": "c2VzYW1l"}}`,
	`{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
	  "spec": {"ports": [{"port": 80, "targetPort": 8080}], "selector": {"app": "web"}}}`,
	`{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "spec": {"unschedulable": true},
	  "status": {"capacity": {"pods": "110"}, "images": [{"names": ["nginx"], "sizeBytes": 72000000}]}}`,
	`{"apiVersion": "v1", "kind": "Event", "metadata": {"name": "web-0.1"}, "reason": "Pulled", "count": 3,
	  "involvedObject": {"kind": "Pod", "name": "web-0"}, "lastTimestamp": "2025-03-01T10:00:05Z"}`,
	`{"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "n1"},
	  "spec": {"holderIdentity": "n1", "leaseDurationSeconds": 40, "renewTime": "2025-03-01T10:00:00.012345Z"}}`,
	`{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "generation": 2},
	  "spec": {"replicas": 0, "selector": {"matchLabels": {"app": "web"}},
	    "strategy": {"rollingUpdate": {"maxSurge": "25%", "maxUnavailable": 0}},
	    "template": {"spec": {"containers": [{"name": "web"}]}}}}`,
}

func samples(scheme *runtime.Scheme) map[string]sample {
	all := map[string]sample{}
	for _, manifest := range manifests {
		object, kind, err := serializer.NewCodecFactory(scheme).UniversalDeserializer().Decode([]byte(manifest), nil, nil)
		check(err)
		var stored bytes.Buffer
		check(protobuf.NewSerializer(scheme, scheme).Encode(object, &stored))
		text, err := json.Marshal(object)
		check(err)
		all[kind.Kind] = sample{stored.Bytes(), string(text)}
	}
	return all
}
