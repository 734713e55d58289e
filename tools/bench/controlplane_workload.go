package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
)

const (
	podsPerNode             = 15
	deploymentsPerNamespace = 5

	// Nothing pulls these images.
	firstImage  = "images.invalid/service:1"
	secondImage = "images.invalid/service:2"
)

var namespaces = []string{"shop", "billing", "search"}

func deploymentName(number int) string { return fmt.Sprint("service-", number) }
func deploymentsPath(namespace string) string {
	return "/apis/apps/v1/namespaces/" + namespace + "/deployments"
}

// createNamespace creates a namespace with Deployments of `replicas` Pods, and a Service for each.
func (a *kubeAPI) createNamespace(ctx context.Context, namespace string, replicas int) error {
	if err := a.call(ctx, http.MethodPost, "/api/v1/namespaces", object{"metadata": object{"name": namespace}}, nil); err != nil {
		return err
	}
	path := "/api/v1/namespaces/" + namespace
	// Pods are refused until their service account exists.
	if err := a.awaitObject(ctx, path+"/serviceaccounts/default"); err != nil {
		return err
	}
	for number := range deploymentsPerNamespace {
		metadata := object{"name": deploymentName(number)}
		labels := object{"app": deploymentName(number)}
		service := object{"metadata": metadata, "spec": object{"selector": labels, "ports": []object{{"port": 8080}}}}
		if err := a.call(ctx, http.MethodPost, path+"/services", service, nil); err != nil {
			return err
		}
		template := object{"metadata": object{"labels": labels}, "spec": object{"containers": []object{container()}}}
		spec := object{"replicas": replicas, "selector": object{"matchLabels": labels}, "template": template}
		if err := a.call(ctx, http.MethodPost, deploymentsPath(namespace), object{"metadata": metadata, "spec": spec}, nil); err != nil {
			return err
		}
	}
	return nil
}

func container() object {
	var environment []object
	for number := range 10 {
		environment = append(environment, object{"name": fmt.Sprint("OPTION_", number), "value": rand.Text()})
	}
	return object{
		"name":           "main",
		"image":          firstImage,
		"env":            environment,
		"ports":          []object{{"containerPort": 8080}},
		"resources":      object{"requests": object{"cpu": "100m", "memory": "128Mi"}},
		"readinessProbe": object{"httpGet": object{"path": "/healthz", "port": 8080}},
	}
}

// setImage begins a rolling update of each Deployment in a namespace.
func (a *kubeAPI) setImage(ctx context.Context, namespace, image string) error {
	podSpec := object{"containers": []object{{"name": "main", "image": image}}}
	patch := object{"spec": object{"template": object{"spec": podSpec}}}
	for number := range deploymentsPerNamespace {
		if err := a.call(ctx, http.MethodPatch, deploymentsPath(namespace)+"/"+deploymentName(number), patch, nil); err != nil {
			return err
		}
	}
	return nil
}
