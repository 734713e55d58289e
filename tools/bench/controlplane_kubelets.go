package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	nodeLeasesPath    = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
	nodeLeaseInterval = 10 * time.Second
	podJobsAtOnce     = 8
)

// A pod has the fields of a Pod that the kubelets read.
type pod struct {
	Metadata struct{ Name, Namespace, UID, ResourceVersion, DeletionTimestamp string }
	Spec     struct {
		NodeName   string
		Containers []struct{ Image string }
	}
	Status struct{ Phase string }
}

func (p pod) isTerminating() bool { return p.Metadata.DeletionTimestamp != "" }
func (p pod) image() string       { return p.Spec.Containers[0].Image }
func (p pod) path() string        { return p.namespacePath() + "/pods/" + p.Metadata.Name }
func (p pod) namespacePath() string {
	return "/api/v1/namespaces/" + p.Metadata.Namespace
}

// kubelets stand in for the kubelets of all Nodes. They report what real ones would, and run nothing.
type kubelets struct {
	api         *kubeAPI
	fail        func(error)
	jobSlots    chan struct{}
	startedPods atomic.Int64

	mutex sync.Mutex
	pods  map[string]pod // by UID
}

func newKubelets(api *kubeAPI, fail func(error)) *kubelets {
	return &kubelets{api: api, fail: fail, jobSlots: make(chan struct{}, podJobsAtOnce), pods: map[string]pod{}}
}

// inBackground runs `work`, whose error ends the run unless ctx has ended.
func (k *kubelets) inBackground(ctx context.Context, work func() error) {
	go func() {
		if err := work(); err != nil && ctx.Err() == nil {
			k.fail(err)
		}
	}()
}

// start registers the Nodes, and returns when Pods can be scheduled to all. The kubelets run until ctx ends.
func (k *kubelets) start(ctx context.Context, nodes int) error {
	for number := range nodes {
		name := fmt.Sprint("node-", number)
		if err := k.register(ctx, name); err != nil {
			return err
		}
		offset := nodeLeaseInterval * time.Duration(number) / time.Duration(nodes)
		k.inBackground(ctx, func() error { return k.renewLease(ctx, name, offset) })
	}
	k.inBackground(ctx, func() error { return k.followPods(ctx) })
	for number := range nodes {
		isReady := func(ctx context.Context) bool {
			var node struct{ Spec struct{ Taints []object } }
			err := k.api.call(ctx, http.MethodGet, fmt.Sprint("/api/v1/nodes/node-", number), nil, &node)
			return err == nil && len(node.Spec.Taints) == 0
		}
		if err := poll(ctx, "a Node without taints", phaseTimeout, isReady); err != nil {
			return err
		}
	}
	return nil
}

func timestamp() string { return time.Now().UTC().Format(time.RFC3339) }

func (k *kubelets) register(ctx context.Context, name string) error {
	var conditions []object
	for kind, status := range map[string]string{"Ready": "True", "MemoryPressure": "False", "DiskPressure": "False", "PIDPressure": "False"} {
		conditions = append(conditions, object{
			"type": kind, "status": status, "reason": "Simulated", "lastHeartbeatTime": timestamp(), "lastTransitionTime": timestamp(),
		})
	}
	var images []object
	for number := range 30 {
		images = append(images, object{"names": []string{fmt.Sprint("images.invalid/cached-", number, "@", rand.Text(), rand.Text())}, "sizeBytes": 100 * mib})
	}
	resources := object{"cpu": "32", "memory": "128Gi", "pods": "110"}
	node := object{
		"metadata": object{"name": name, "labels": object{"kubernetes.io/hostname": name}},
		"status": object{
			"capacity": resources, "allocatable": resources, "conditions": conditions, "images": images,
			"addresses": []object{{"type": "InternalIP", "address": "127.0.0.1"}},
		},
	}
	if err := k.api.call(ctx, http.MethodPost, "/api/v1/nodes", node, nil); err != nil {
		return err
	}
	lease := object{"metadata": object{"name": name}, "spec": object{"holderIdentity": name, "leaseDurationSeconds": 40}}
	return k.api.call(ctx, http.MethodPost, nodeLeasesPath, lease, nil)
}

// renewLease renews a Node's lease after `offset`, and then regularly.
func (k *kubelets) renewLease(ctx context.Context, node string, offset time.Duration) error {
	for due := time.Now().Add(offset); ; due = due.Add(nodeLeaseInterval) {
		if err := sleep(ctx, time.Until(due)); err != nil {
			return err
		}
		patch := object{"spec": object{"renewTime": time.Now().UTC().Format("2006-01-02T15:04:05.000000Z")}}
		if err := k.api.call(ctx, http.MethodPatch, nodeLeasesPath+"/"+node, patch, nil); err != nil {
			return err
		}
	}
}

// followPods watches all Pods. The API server ends a watch now and then, which is then resumed.
func (k *kubelets) followPods(ctx context.Context) error {
	resourceVersion := ""
	for {
		events, err := k.api.open(ctx, http.MethodGet, "/api/v1/pods?watch=true&resourceVersion="+resourceVersion, nil)
		if err != nil {
			return err
		}
		err = k.readEvents(ctx, events, &resourceVersion)
		events.Close()
		if !errors.Is(err, io.EOF) {
			return fmt.Errorf("watching the Pods: %w", err)
		}
	}
}

// readEvents handles the events of one watch, and keeps `resourceVersion` at that of the latest.
func (k *kubelets) readEvents(ctx context.Context, events io.Reader, resourceVersion *string) error {
	decoder := json.NewDecoder(events)
	for {
		var event struct {
			Type   string
			Object json.RawMessage
		}
		if err := decoder.Decode(&event); err != nil {
			return err
		}
		if event.Type == "ERROR" {
			return errors.New(string(event.Object))
		}
		var changed pod
		if err := json.Unmarshal(event.Object, &changed); err != nil {
			return err
		}
		*resourceVersion = changed.Metadata.ResourceVersion
		k.update(ctx, changed, event.Type == "DELETED")
	}
}

// update records a Pod, and starts or ends it if it has just been scheduled or asked to end.
func (k *kubelets) update(ctx context.Context, changed pod, isDeleted bool) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	if isDeleted {
		delete(k.pods, changed.Metadata.UID)
		return
	}
	before := k.pods[changed.Metadata.UID]
	k.pods[changed.Metadata.UID] = changed
	switch {
	case changed.isTerminating() && !before.isTerminating():
		k.queueJob(ctx, func() error {
			return k.api.call(ctx, http.MethodDelete, changed.path()+"?gracePeriodSeconds=0", nil, nil)
		})
	case changed.Spec.NodeName != "" && before.Spec.NodeName == "":
		k.queueJob(ctx, func() error { return k.startPod(ctx, changed) })
	}
}

func (k *kubelets) queueJob(ctx context.Context, job func() error) {
	k.inBackground(ctx, func() error {
		k.jobSlots <- struct{}{}
		defer func() { <-k.jobSlots }()
		err := job()
		// A controller may have deleted the Pod meanwhile, or begun to delete its namespace.
		if errors.Is(err, errNotFound) || errors.Is(err, errConflict) || errors.Is(err, errForbidden) {
			return nil
		}
		return err
	})
}

// startPod reports that a Pod runs, and records an Event. The Pod's address is only data: nothing connects to it.
func (k *kubelets) startPod(ctx context.Context, p pod) error {
	number := k.startedPods.Add(1)
	var conditions []object
	for _, kind := range []string{"PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready"} {
		conditions = append(conditions, object{"type": kind, "status": "True", "lastTransitionTime": timestamp()})
	}
	containerStatus := object{
		"name": "main", "image": p.image(), "imageID": p.image(), "containerID": "containerd://" + rand.Text() + rand.Text(),
		"ready": true, "started": true, "restartCount": 0, "state": object{"running": object{"startedAt": timestamp()}},
	}
	status := object{
		"phase": "Running", "startTime": timestamp(), "conditions": conditions, "containerStatuses": []object{containerStatus},
		"hostIP": "127.0.0.1", "podIP": fmt.Sprintf("10.244.%d.%d", number/250%250, number%250+1),
	}
	if err := k.api.call(ctx, http.MethodPatch, p.path()+"/status", object{"status": status}, nil); err != nil {
		return err
	}
	event := object{
		"metadata":       object{"name": p.Metadata.Name + ".started"},
		"involvedObject": object{"kind": "Pod", "namespace": p.Metadata.Namespace, "name": p.Metadata.Name, "uid": p.Metadata.UID},
		"source":         object{"component": "kubelet"},
		"type":           "Normal",
		"reason":         "Started",
		"message":        "Started container main",
	}
	return k.api.call(ctx, http.MethodPost, p.namespacePath()+"/events", event, nil)
}

// awaitPods waits until all Pods run, and each image has as many as `wanted` says.
func (k *kubelets) awaitPods(ctx context.Context, wanted map[string]int) error {
	return poll(ctx, fmt.Sprint("the Pods ", wanted), phaseTimeout, func(context.Context) bool {
		k.mutex.Lock()
		defer k.mutex.Unlock()
		running := map[string]int{}
		for _, p := range k.pods {
			if p.Status.Phase != "Running" || p.isTerminating() {
				return false
			}
			running[p.image()]++
		}
		return maps.Equal(running, wanted)
	})
}
