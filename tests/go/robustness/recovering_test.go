package robustness

import (
	"context"
	"fmt"
	"testing"
	"time"

	"go.uber.org/zap"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

const recoveryLimit = 10 * time.Second

// recovering is a fault that lasts until all members are SERVING. etcd's harness demands that at the moment when a link is
// back, since etcd is SERVING even while it is cut off. Kontiki is not until it has caught up.
type recovering struct{ failpoint.Failpoint }

func (r recovering) Inject(
	ctx context.Context, t *testing.T, log *zap.Logger, cluster *e2e.EtcdProcessCluster, began time.Time, ids identity.Provider,
) ([]report.ClientReport, error) {
	seen, err := r.Failpoint.Inject(ctx, t, log, cluster, began, ids)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, recoveryLimit)
	defer cancel()
	for _, member := range cluster.Procs {
		if err := awaitServing(ctx, member); err != nil {
			return nil, fmt.Errorf("%s is not SERVING after the fault: %w", member.Config().Name, err)
		}
	}
	return seen, nil
}

func awaitServing(ctx context.Context, member e2e.EtcdProcess) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: member.EndpointsGRPC(), Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		health, err := healthpb.NewHealthClient(client.ActiveConnection()).Check(ctx, &healthpb.HealthCheckRequest{})
		if err != nil || health.Status == healthpb.HealthCheckResponse_SERVING {
			return err
		}
		time.Sleep(50 * time.Millisecond)
	}
}
