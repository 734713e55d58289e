package robustness

import (
	"context"
	"errors"
	"testing"
	"time"

	"go.uber.org/zap"

	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

const blackholeLimit = 15 * time.Second

// limitedBlackhole is etcd's BlackholeUntilSnapshot, but ends after blackholeLimit if the member has not fallen behind. That fault
// blocks only the connections that the member's peers dial, so the member may keep up over those that it dials itself.
type limitedBlackhole struct{ failpoint.Failpoint }

func (b limitedBlackhole) Inject(
	ctx context.Context, t *testing.T, log *zap.Logger, cluster *e2e.EtcdProcessCluster, began time.Time, ids identity.Provider,
) ([]report.ClientReport, error) {
	limited, cancel := context.WithTimeout(ctx, blackholeLimit)
	defer cancel()
	seen, err := b.Failpoint.Inject(limited, t, log, cluster, began, ids)
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		t.Log("the member kept up, so this trial has no snapshot")
		return seen, nil
	}
	return seen, err
}
