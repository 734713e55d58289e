// Package robustness runs the scenarios of etcd's robustness tests on a server that was built without gofail's points. So all
// faults come from outside: members are killed, cut off, delayed and replaced.
package robustness

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"golang.org/x/sync/errgroup"

	"go.etcd.io/etcd/tests/v3/framework"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/scenarios"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

const (
	calm       = time.Second // traffic without a fault, before it and after it
	judgeLimit = 5 * time.Minute
)

func TestMain(m *testing.M) { framework.E2eTestRunner.TestMain(m) }

func TestFaults(t *testing.T) {
	framework.E2eTestRunner.BeforeTest(t)
	for _, s := range scenarios.Exploratory(t) {
		t.Run(s.Name, func(t *testing.T) {
			log := zaptest.NewLogger(t)
			s.Cluster.GoFailEnabled, s.Cluster.Logger = false, log
			cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t, e2e.WithConfig(&s.Cluster))
			require.NoError(t, err)
			defer end(cluster)
			fault, err := failpoint.PickRandom(cluster, s.Profile)
			require.NoError(t, err)
			if fault == failpoint.BlackholeUntilSnapshot {
				fault = limitedBlackhole{fault}
			}
			t.Run(fault.Name(), func(t *testing.T) { trial{s, cluster, fault, log}.run(t) })
		})
	}
}

func end(cluster *e2e.EtcdProcessCluster) {
	for _, member := range cluster.Procs {
		member.Kill()
	}
	cluster.ConcurrentStop()
}

// A trial is one cluster under one kind of traffic, with one fault.
type trial struct {
	scenarios.TestScenario
	cluster *e2e.EtcdProcessCluster
	fault   failpoint.Failpoint
	log     *zap.Logger
}

func (r trial) run(t *testing.T) {
	unique := r.Traffic.ExpectUniqueRevision()
	kept, err := report.NewTestReport(r.log, evidence(t), report.ServerDataPaths(r.cluster), &report.TrafficDetail{ExpectUniqueRevision: unique})
	require.NoError(t, err)
	judged := false
	defer func() { require.NoError(t, kept.Finalize(t.Failed(), !judged)) }()

	clients := r.history(t)
	require.NoError(t, client.CheckEndOfTestHashKV(t.Context(), r.cluster))
	kept.SetClientReports(clients)
	// The copy is evidence, and is not judged. RocksDB may remove a file while it is made.
	if err := kept.SaveEtcdData(); err != nil {
		t.Log("the copy of the members' data is incomplete:", err)
	}
	logged, err := report.PersistedRequestsCluster(r.log, r.cluster)
	require.NoError(t, err)
	verdict := validate.ValidateAndReturnVisualize(r.log, validate.Config{ExpectRevisionUnique: unique}, clients, logged, judgeLimit)
	judged = true
	kept.SetVisualizer(verdict.Linearization.Visualize)
	require.NoError(t, verdict.Error())
}

// history lets clients write, read and watch while the fault comes, and returns what each of them saw.
func (r trial) history(t *testing.T) []report.ClientReport {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	began, ids := time.Now(), identity.NewIDProvider()
	users, watchers := client.NewSet(ids, began), client.NewSet(ids, began)
	defer users.Close()
	defer watchers.Close()
	injected, last := make(chan report.FailpointInjection, 1), make(chan int64, 1)
	var seen []report.ClientReport
	var all errgroup.Group
	all.Go(func() error {
		defer close(injected)
		time.Sleep(calm)
		happened, err := failpoint.Inject(ctx, t, r.log, r.cluster, recovering{r.fault}, began, ids)
		if err != nil {
			cancel()
			return err
		}
		seen = happened.Client
		time.Sleep(calm)
		injected <- happened.FailpointInjection
		return nil
	})
	all.Go(func() error {
		defer close(last)
		done := traffic.SimulateTraffic(ctx, t, r.log, r.cluster, r.Profile, r.Traffic, injected, users)
		last <- report.OperationsMaxRevision(done)
		return nil
	})
	all.Go(func() error {
		var members []string
		for _, member := range r.cluster.Procs {
			members = append(members, member.EndpointsGRPC()[0])
		}
		return client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: r.log, Endpoints: members, MaxRevisionChan: last, ClientSet: watchers,
		})
	})
	require.NoError(t, all.Wait())
	return append(append(seen, users.Reports()...), watchers.Reports()...)
}

// evidence is the folder that keeps data and history of a failed trial.
func evidence(t *testing.T) string {
	folder, err := os.MkdirTemp("", "failed-*")
	require.NoError(t, err)
	return filepath.Join(folder, filepath.Base(t.Name()))
}
