package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	controlPlaneLoad = "control-plane"

	// The API server compacts at this interval. The phases in which nothing happens last as long.
	controlPlaneCycle = 30 * time.Second
	phaseTimeout      = 10 * time.Minute
)

// A controlPlane is Kubernetes' API server, controller manager and scheduler on a cluster, with simulated kubelets.
type controlPlane struct {
	cluster    *cluster
	run        *run
	programs   string // the directory of Kubernetes' programs
	components []*process
	api        *kubeAPI
	kubelets   *kubelets
}

// findKubernetes returns the directory of Kubernetes' programs: `given`, else the one on the PATH or in the cache.
func findKubernetes(given string) (string, error) {
	directory := given
	if directory == "" {
		directory = filepath.Join(os.Getenv("KONTIKI_CACHE"), "kubernetes-server", "bin")
		if path, err := exec.LookPath("kube-apiserver"); err == nil {
			directory = filepath.Dir(path)
		}
	}
	for _, name := range []string{"kube-apiserver", "kube-controller-manager", "kube-scheduler"} {
		if _, err := exec.LookPath(filepath.Join(directory, name)); err != nil {
			return "", fmt.Errorf("%s is not in %s. Name the directory of Kubernetes' programs with -kubernetes, "+
				"or run tools/install-test-deps, which gets them", name, directory)
		}
	}
	return filepath.Abs(directory)
}

func runControlPlane(ctx context.Context, c *cluster, r *run, programs string) error {
	plane := &controlPlane{cluster: c, run: r, programs: programs}
	defer plane.stopComponents()
	// This runs first, so that the kubelets and the probes end before the components do.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// The members' counters begin at zero, so the first row includes their start.
	first := resourceUsage{at: time.Now()}
	before := first
	for _, phase := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"start", plane.start},
		{"add the Nodes", plane.addNodes},
		{"create the Pods", plane.createPods},
		{"roll a third of them", plane.rollPods},
		{"steady", plane.rest},
		{"delete the Pods", plane.deletePods},
		{"only Nodes", plane.rest},
	} {
		if err := phase.run(ctx); err != nil {
			return fmt.Errorf("phase %q: %w", phase.name, err)
		}
		r.record(phase.name, c.totalsSince(before))
		before = c.usage()
	}
	r.record("all", c.totalsSince(first))
	return nil
}

func (p *controlPlane) start(ctx context.Context) error {
	c := p.cluster
	if err := c.configureLikeKubeadm(); err != nil {
		return err
	}
	if err := c.bootstrap(ctx, p.run.Setup.Members); err != nil {
		return err
	}
	if err := p.startAPIServer(); err != nil {
		return err
	}
	if err := p.api.awaitObject(ctx, "/readyz"); err != nil {
		return err
	}
	if err := p.startControllers(); err != nil {
		return err
	}
	go p.probe(ctx, "/readyz", time.Second)
	go p.probe(ctx, "/livez", 10*time.Second)
	return p.api.awaitObject(ctx, "/api/v1/namespaces/default/serviceaccounts/default")
}

func (p *controlPlane) startAPIServer() error {
	c := p.cluster
	// The ports of the member that this load never adds.
	spare := p.run.Setup.Members
	if err := c.checkPorts(spare); err != nil {
		return fmt.Errorf("%w; choose other ports with -port", err)
	}
	host, port, err := net.SplitHostPort(c.clientAddr(spare))
	if err != nil {
		return err
	}
	p.api = newKubeAPI("https://"+c.clientAddr(spare), rand.Text(), c.tls)
	tokens := filepath.Join(c.dir, "tokens.csv")
	if err := os.WriteFile(tokens, []byte(p.api.token+",bench,1,system:masters\n"), 0o600); err != nil {
		return err
	}
	var endpoints []string
	for member := range p.run.Setup.Members {
		endpoints = append(endpoints, c.clientURL(member))
	}
	return p.startComponent("kube-apiserver",
		"--bind-address="+host, "--advertise-address="+host, "--secure-port="+port, "--endpoint-reconciler-type=none",
		"--tls-cert-file="+c.certFile(), "--tls-private-key-file="+c.keyFile(),
		"--token-auth-file="+tokens, "--authorization-mode=Node,RBAC",
		"--service-account-issuer="+p.api.url, "--service-account-key-file="+c.keyFile(), "--service-account-signing-key-file="+c.keyFile(),
		"--service-cluster-ip-range=10.96.0.0/16",
		"--etcd-servers="+strings.Join(endpoints, ","), "--etcd-compaction-interval="+controlPlaneCycle.String(),
		"--etcd-cafile="+c.caFile(), "--etcd-certfile="+c.certFile(), "--etcd-keyfile="+c.keyFile())
}

func (p *controlPlane) startControllers() error {
	c := p.cluster
	config, err := json.Marshal(object{
		"apiVersion":      "v1",
		"kind":            "Config",
		"current-context": "bench",
		"clusters":        []object{{"name": "bench", "cluster": object{"server": p.api.url, "certificate-authority": c.caFile()}}},
		"users":           []object{{"name": "bench", "user": object{"token": p.api.token}}},
		"contexts":        []object{{"name": "bench", "context": object{"cluster": "bench", "user": "bench"}}},
	})
	if err != nil {
		return err
	}
	configFile := filepath.Join(c.dir, "kubeconfig")
	if err := os.WriteFile(configFile, config, 0o600); err != nil {
		return err
	}
	// The components work faster than by default, and a busy machine must not cost them their leadership.
	common := []string{"--kubeconfig=" + configFile, "--secure-port=0", "--kube-api-qps=100", "--kube-api-burst=100",
		"--leader-elect-lease-duration=120s", "--leader-elect-renew-deadline=100s"}
	if err := p.startComponent("kube-scheduler", common...); err != nil {
		return err
	}
	return p.startComponent("kube-controller-manager", append(common,
		"--service-account-private-key-file="+c.keyFile(), "--root-ca-file="+c.caFile(),
		"--flex-volume-plugin-dir="+filepath.Join(c.dir, "volume-plugins"), "--node-monitor-grace-period=1h")...)
}

func (p *controlPlane) startComponent(name string, flags ...string) error {
	command := append([]string{filepath.Join(p.programs, name)}, flags...)
	component, err := spawn(command, filepath.Join(p.cluster.dir, name+".log"), p.cluster.fail)
	if err != nil {
		return err
	}
	p.components = append(p.components, component)
	return nil
}

func (p *controlPlane) stopComponents() {
	for _, component := range p.components {
		component.kill()
	}
}

// probe requests `path` from the API server and from each member, as kubeadm's probes do. Only their cost matters here.
func (p *controlPlane) probe(ctx context.Context, path string, interval time.Duration) {
	for sleep(ctx, interval) == nil {
		_ = p.api.call(ctx, http.MethodGet, path, nil, nil)
		for member := range p.run.Setup.Members {
			_, _ = getOnce(ctx, "http://"+p.cluster.httpAddr(member)+path)
		}
	}
}

func (p *controlPlane) addNodes(ctx context.Context) error {
	p.kubelets = newKubelets(p.api, p.cluster.fail)
	return p.kubelets.start(ctx, p.run.Setup.Nodes)
}

// replicas returns the number of Pods of each Deployment.
func (p *controlPlane) replicas() int {
	return p.run.Setup.Nodes * podsPerNode / (len(namespaces) * deploymentsPerNamespace)
}

func (p *controlPlane) createPods(ctx context.Context) error {
	for _, namespace := range namespaces {
		if err := p.api.createNamespace(ctx, namespace, p.replicas()); err != nil {
			return err
		}
	}
	pods := p.replicas() * deploymentsPerNamespace * len(namespaces)
	return p.kubelets.awaitPods(ctx, map[string]int{firstImage: pods})
}

func (p *controlPlane) rollPods(ctx context.Context) error {
	if err := p.api.setImage(ctx, namespaces[0], secondImage); err != nil {
		return err
	}
	rolled := p.replicas() * deploymentsPerNamespace
	if err := p.kubelets.awaitPods(ctx, map[string]int{firstImage: rolled * (len(namespaces) - 1), secondImage: rolled}); err != nil {
		return err
	}
	return p.checkStoredPods(ctx, rolled*len(namespaces))
}

// checkStoredPods fails unless the store has as many Pods as the kubelets' watch has shown.
func (p *controlPlane) checkStoredPods(ctx context.Context, watched int) error {
	client, err := p.cluster.connect(0)
	if err != nil {
		return err
	}
	response, err := client.Get(ctx, "/registry/pods/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return err
	}
	if response.Count != int64(watched) {
		return fmt.Errorf("the store has %d Pods, and the watch has shown %d", response.Count, watched)
	}
	return nil
}

func (p *controlPlane) rest(ctx context.Context) error { return sleep(ctx, controlPlaneCycle) }

func (p *controlPlane) deletePods(ctx context.Context) error {
	for _, namespace := range namespaces {
		if err := p.api.call(ctx, http.MethodDelete, "/api/v1/namespaces/"+namespace, nil, nil); err != nil {
			return err
		}
	}
	if err := p.kubelets.awaitPods(ctx, nil); err != nil {
		return err
	}
	for _, namespace := range namespaces {
		isGone := func(ctx context.Context) bool {
			return errors.Is(p.api.call(ctx, http.MethodGet, "/api/v1/namespaces/"+namespace, nil, nil), errNotFound)
		}
		if err := poll(ctx, "the end of the namespace "+namespace, phaseTimeout, isGone); err != nil {
			return err
		}
	}
	return nil
}
