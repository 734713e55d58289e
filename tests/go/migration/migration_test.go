// Package migration moves a cluster of three from etcd to Kontiki and back, one member at a time, while etcd's own Go
// client writes, watches and keeps leases alive. Clients and peers use TLS, and clients log in with passwords.
//
//	ETCD_BIN=/path/to/etcd KONTIKI_BIN=/path/to/kontiki go test -count=1 -v ./migration
//
// With etcd as KONTIKI_BIN, members are only restarted. That shows what the same clients make of etcd alone.
package migration

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	writers = 6
	leases  = 6
	// writesPerStep is how many puts must succeed before the next member is stopped.
	writesPerStep = 200
)

func TestThereAndBack(t *testing.T) {
	etcd, kontiki := os.Getenv("ETCD_BIN"), os.Getenv("KONTIKI_BIN")
	require.True(t, etcd != "" && kontiki != "", "ETCD_BIN and KONTIKI_BIN have to name the two servers")
	c := newCluster(t)
	for _, m := range c.members {
		c.start(etcd, m)
	}
	enableAuth(c)
	l := newLoad()
	stopWriters, leaseIDs := startLoad(c, l)
	progress(c, l, writesPerStep)

	control := kontiki == etcd
	for i, m := range c.members {
		if !control {
			checkTakeover(c, kontiki, m)
		}
		// One member's database is behind its log, as after a crash.
		c.stop(m, []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL, syscall.SIGTERM}[i])
		progress(c, l, 50)
		if control {
			c.start(etcd, m)
		} else {
			c.start(kontiki, m, "--take-over-etcd")
		}
		rejoined(c, l, m)
	}
	// Leases must outlive their TTL with leaders of each kind.
	progressFor(c, l, (leaseTTL+2)*time.Second)
	sameHashes(c)

	for _, m := range c.members {
		c.stop(m, syscall.SIGTERM)
		if !control {
			require.NoError(t, os.Rename(m.dataDir, m.dataDir+".kontiki"))
			export := exec.Command(kontiki, "utl", "export", "--data-dir", m.dataDir+".kontiki", "--output-dir", m.dataDir)
			output, err := export.CombinedOutput()
			require.NoError(t, err, "%s", output)
		}
		progress(c, l, 50)
		c.start(etcd, m)
		rejoined(c, l, m)
	}
	progressFor(c, l, (leaseTTL+2)*time.Second)
	stopWriters()
	verify(c, l, leaseIDs)
}

func enableAuth(c *cluster) {
	client, ctx := c.client("", c.members...), c.t.Context()
	c.until("the cluster starts", func(ctx context.Context) error { return errOf(client.Get(ctx, "any")) })
	for _, name := range []string{"root", "app"} {
		require.NoError(c.t, errOf(client.RoleAdd(ctx, name)))
		require.NoError(c.t, errOf(client.UserAdd(ctx, name, password(name))))
		require.NoError(c.t, errOf(client.UserGrantRole(ctx, name, name)))
	}
	end, readWrite := clientv3.GetPrefixRangeEnd(prefix), clientv3.PermissionType(clientv3.PermReadWrite)
	require.NoError(c.t, errOf(client.RoleGrantPermission(ctx, "app", prefix, end, readWrite)))
	require.NoError(c.t, errOf(client.AuthEnable(ctx)))
}

func errOf[T any](_ T, err error) error { return err }

// startLoad starts the clients. Each knows all members, and so has one token for members of both kinds. Besides, each
// member has a watch of its own, which has to wait for it.
func startLoad(c *cluster, l *load) (stopWriters func(), leaseIDs []clientv3.LeaseID) {
	ctx := c.t.Context()
	for i, m := range c.members {
		go l.watch(ctx, c.client("app", m), "the watch at "+m.name)
		go l.watch(ctx, c.client("app", c.members...), fmt.Sprint("the watch ", i, " at any member"))
	}
	for i := range leases {
		client, key := c.client("app", c.members...), fmt.Sprint(prefix, "leased/", i)
		lease, err := client.Grant(ctx, leaseTTL)
		require.NoError(c.t, err)
		go l.keepAlive(ctx, client, "the keep-alive of "+key, lease.ID)
		put, err := client.Put(ctx, key, valueOf(key), clientv3.WithLease(lease.ID))
		require.NoError(c.t, err)
		l.locked(func() { l.acknowledged[key] = put.Header.Revision })
		leaseIDs = append(leaseIDs, lease.ID)
	}
	var running sync.WaitGroup
	writing, stop := context.WithCancel(ctx)
	for i := range writers {
		client := c.client("app", c.members...)
		running.Go(func() { l.write(writing, client, fmt.Sprint("writer", i)) })
	}
	return func() { stop(); running.Wait() }, leaseIDs
}

// checkTakeover runs the check beside the running etcd: it passes, and fails with a certificate that the peers refuse.
func checkTakeover(c *cluster, kontiki string, m *member) {
	output, err := c.command(kontiki, m, "--check-takeover").CombinedOutput()
	require.NoError(c.t, err, "%s", output)
	require.Contains(c.t, string(output), "can be taken over")
	wrong := []string{"--check-takeover", "--peer-cert-file", c.file("stranger.pem"), "--peer-key-file", c.file("stranger.key")}
	// On a busy machine the peers may not answer in time, which is only a warning.
	c.until("the check finds the wrong certificate", func(context.Context) error {
		output, err := c.command(kontiki, m, wrong...).CombinedOutput()
		if err == nil || !strings.Contains(string(output), "check --peer-cert-file") {
			return fmt.Errorf("%v: %s", err, output)
		}
		return nil
	})
}

// progress waits until count more puts have succeeded.
func progress(c *cluster, l *load, count int) {
	c.t.Helper()
	wanted := l.writes() + count
	c.until("writes go on", func(context.Context) (err error) {
		l.locked(func() {
			if len(l.acknowledged) < wanted {
				err = fmt.Errorf("%d of %d; errors: %v", len(l.acknowledged), wanted, l.errors)
			}
		})
		return err
	})
}

func progressFor(c *cluster, l *load, duration time.Duration) {
	for end := time.Now().Add(duration); time.Now().Before(end); {
		progress(c, l, 50)
	}
}

// rejoined waits until a member serves. It then makes it the leader, so that each kind leads each mix of members.
func rejoined(c *cluster, l *load, m *member) {
	c.t.Helper()
	own := c.client("root", m)
	c.until(m.name+" serves", func(ctx context.Context) error { return errOf(own.Get(ctx, "any")) })
	progress(c, l, writesPerStep/2)
	var others []*clientv3.Client
	for _, other := range c.members {
		if other != m {
			others = append(others, c.client("root", other))
		}
	}
	c.until(m.name+" leads", func(ctx context.Context) error {
		status, err := own.Status(ctx, m.clientURL)
		if err != nil || status.Leader == status.Header.MemberId {
			return err
		}
		for _, other := range others {
			// Only the leader can.
			_, _ = other.MoveLeader(ctx, status.Header.MemberId)
		}
		return fmt.Errorf("%x leads", status.Leader)
	})
	progress(c, l, writesPerStep/2)
	c.t.Logf("%s runs %s and leads; %d puts so far", m.name, filepath.Base(m.process.Path), l.writes())
}

// sameHashes compares the members' histories up to the newest revision.
func sameHashes(c *cluster) {
	var revision int64
	var hashes []uint32
	for _, m := range c.members {
		client := c.client("root", m)
		c.until("hashkv of "+m.name, func(ctx context.Context) error {
			read, err := client.Get(ctx, "any")
			if err != nil {
				return err
			}
			if revision == 0 {
				revision = read.Header.Revision
			}
			hash, err := client.HashKV(ctx, m.clientURL, revision)
			if err == nil {
				hashes = append(hashes, hash.Hash)
			}
			return err
		})
	}
	require.Equal(c.t, []uint32{hashes[0], hashes[0], hashes[0]}, hashes, "hashkv at revision %d", revision)
}

// verify compares what the clients were told with the store. Each revision but the first has put one new key, so the
// store is its own history.
func verify(c *cluster, l *load, leaseIDs []clientv3.LeaseID) {
	t, root := c.t, c.client("root", c.members...)
	var store *clientv3.GetResponse
	c.until("read the store", func(ctx context.Context) (err error) {
		byRevision := clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortAscend)
		store, err = root.Get(ctx, prefix, clientv3.WithPrefix(), byRevision)
		return err
	})
	l.locked(func() {
		t.Logf("%d puts were acknowledged; failed: %v", len(l.acknowledged), l.errors)
		require.Empty(t, l.broken)
		// Only the puts that are under way when a member stops may fail.
		failed := 0
		for _, count := range l.errors {
			failed += count
		}
		require.Less(t, failed, len(l.acknowledged)/20, "too many requests have failed")
	})
	for _, lease := range leaseIDs {
		c.until("ask for a lease", func(ctx context.Context) error {
			left, err := root.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())
			if err == nil {
				require.Len(t, left.Keys, 1, "the lease %x has expired", lease)
				require.EqualValues(t, leaseTTL, left.GrantedTTL)
			}
			return err
		})
	}
	stored := map[string]int64{}
	for i, kv := range store.Kvs {
		require.EqualValues(t, i+2, kv.ModRevision, "the revision before %s is lost", kv.Key)
		require.Equal(t, valueOf(string(kv.Key)), string(kv.Value))
		stored[string(kv.Key)] = kv.ModRevision
	}
	for key, revision := range l.acknowledged {
		require.Equal(t, revision, stored[key], "the acknowledged put of %s is lost", key)
	}
	verifyEvents(c, l, store)
	sameHashes(c)
	alarms, err := root.AlarmList(t.Context())
	require.NoError(t, err)
	require.Empty(t, alarms.Alarms)
	// Kontiki wrote the databases that etcd has now. A compaction rebalances their pages.
	require.NoError(t, errOf(root.Delete(t.Context(), prefix+"writer0/", clientv3.WithPrefix())))
	require.NoError(t, errOf(root.Compact(t.Context(), store.Header.Revision+1, clientv3.WithCompactPhysical())))
	require.NoError(t, errOf(root.Put(t.Context(), "last", "")))
	sameHashes(c)
}

// verifyEvents checks that each watch has seen each revision once, in order.
func verifyEvents(c *cluster, l *load, store *clientv3.GetResponse) {
	c.until("the watches catch up", func(context.Context) (err error) {
		l.locked(func() {
			require.Empty(c.t, l.broken)
			require.Len(c.t, l.events, 2*len(c.members))
			for name, events := range l.events {
				for i, event := range events {
					require.EqualValues(c.t, i+2, event.Kv.ModRevision, "%s: an event is missing or doubled", name)
					require.Less(c.t, i, len(store.Kvs), "%s has seen more than the store has", name)
					require.Equal(c.t, store.Kvs[i].String(), event.Kv.String(), name)
				}
				if len(events) < len(store.Kvs) {
					err = fmt.Errorf("%s has seen %d of %d events", name, len(events), len(store.Kvs))
				}
			}
		})
		return err
	})
}
