package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const idleTime = 30 * time.Second

func (s *store) compact(ctx context.Context) error {
	return s.timeCompaction(ctx, "compact and free the space")
}

// timeCompaction measures until the space is free. Kontiki frees it in the background, so the time includes that work.
func (s *store) timeCompaction(ctx context.Context, row string) error {
	f, cost, err := s.measure(ctx, row, s.withWriter(ctx, func() error { return s.compactAndFree(ctx) }))
	if err != nil {
		return err
	}
	f[elapsed] += cost.backgroundSeconds
	s.run.record(row, f)
	return nil
}

// compactAndFree compacts all history. etcd needs a defragmentation of each member to free the space.
func (s *store) compactAndFree(ctx context.Context) error {
	if _, err := s.apis[0].Compact(ctx, s.lastRevision(), clientv3.WithCompactPhysical()); err != nil {
		return err
	}
	if s.run.Server != etcdName {
		return nil
	}
	for member := range s.Members {
		if _, err := s.apis[0].Defragment(ctx, s.cluster.clientURL(member)); err != nil {
			return err
		}
	}
	return nil
}

// compactUpdates compacts exactly as many revisions as there are updates. No watcher or compaction runs beside those.
func (s *store) compactUpdates(ctx context.Context) error {
	_, err := s.apis[0].Compact(ctx, s.lastRevision(), clientv3.WithCompactPhysical())
	if err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		return err
	}
	if err := s.cluster.finishPreparation(ctx, s.run); err != nil {
		return err
	}
	err = s.timed(ctx, "update alone", func(f figures) error { return s.concurrently(ctx, s.Updates, f, s.updateRandom) })
	if err != nil {
		return err
	}
	return s.timeCompaction(ctx, "compact those updates and free the space")
}

func (s *store) idle(ctx context.Context) error {
	return s.timed(ctx, "idle", func(figures) error { return sleep(ctx, idleTime) })
}

func (s *store) hashKV(ctx context.Context) error {
	return s.timedWithWriter(ctx, "HashKV", func() error {
		_, err := s.apis[0].HashKV(ctx, s.cluster.clientURL(0), 0)
		return err
	})
}

func (s *store) backup(ctx context.Context) error {
	return s.timedWithWriter(ctx, "backup", func() error {
		_, err := s.snapshot(ctx, io.Discard)
		return err
	})
}

func (s *store) snapshot(ctx context.Context, to io.Writer) (bytes int64, err error) {
	stream, err := s.apis[0].Snapshot(ctx)
	if err != nil {
		return 0, err
	}
	defer stream.Close()
	if bytes, err = io.Copy(to, stream); err == nil && bytes%512 != sha256.Size {
		err = fmt.Errorf("a backup of %d bytes is not whole pages and a checksum", bytes)
	}
	return bytes, err
}

// addMember times a learner from its start until it serves the last write, and then removes it.
func (s *store) addMember(ctx context.Context) error {
	c, learner, last := s.cluster, s.Members, s.lastRevision()
	id, err := s.addLearner(ctx, c.peerURL(learner))
	if err != nil {
		return err
	}
	var learnerPeak float64
	// The writer has a second use: a new member of etcd 3.7 may not become ready in an idle cluster.
	err = s.timedWithWriter(ctx, "new member", func() error {
		if err := c.start(learner, s.Members+1, "existing"); err != nil {
			return err
		}
		err := c.await(ctx, learner, last, clientv3.WithSerializable())
		learnerPeak = c.members[learner].peak()
		return err
	})
	if err != nil {
		return err
	}
	s.recordSize("peak anonymous memory of the new member", learnerPeak)
	if err := s.checkMember(ctx, learner); err != nil {
		return err
	}
	c.remove(learner)
	if _, err := s.apis[0].MemberRemove(ctx, id); err != nil {
		return err
	}
	return c.finishPreparation(ctx, s.run)
}

// addLearner retries, because a member refuses until it has been connected to its peers for five seconds.
func (s *store) addLearner(ctx context.Context, peerURL string) (uint64, error) {
	for deadline := time.Now().Add(bootstrapTimeout); ; {
		response, err := s.apis[0].MemberAddAsLearner(ctx, []string{peerURL})
		if err == nil {
			return response.Member.ID, nil
		}
		if !errors.Is(err, rpctypes.ErrUnhealthy) || time.Now().After(deadline) || sleep(ctx, writeInterval) != nil {
			return 0, err
		}
	}
}

// checkMember counts the objects in the member's own backend.
func (s *store) checkMember(ctx context.Context, i int) error {
	client, err := s.cluster.connect(i)
	if err != nil {
		return err
	}
	return s.checkCount(ctx, client, clientv3.WithSerializable())
}

func (s *store) restart(ctx context.Context) error {
	s.cluster.kill(0)
	if err := s.timeStart(ctx, "restart", s.Members); err != nil {
		return err
	}
	return s.timeList(ctx, "list after the restart", 10_000)
}

// timeStart starts member 0 on its data, times it until a linearizable read, and reconnects the first API server.
func (s *store) timeStart(ctx context.Context, row string, members int) error {
	last := s.lastRevision()
	return s.timed(ctx, row, func(figures) (err error) {
		if err = s.cluster.start(0, members, "new"); err == nil {
			err = s.cluster.await(ctx, 0, last)
		}
		if err == nil {
			s.apis[0], err = s.cluster.connect(0)
		}
		return err
	})
}

// restore saves a backup, deletes the cluster, and starts one member from the backup.
func (s *store) restore(ctx context.Context) error {
	if s.cluster.server.utl == nil {
		log.Printf("  no restore: there is no etcdutl beside %s", s.cluster.server.path)
		return nil
	}
	file := filepath.Join(s.cluster.dir, "backup.db")
	if err := s.saveBackup(ctx, file); err != nil {
		return err
	}
	s.cluster.removeAll()
	if err := s.cluster.barrier.wait(ctx); err != nil {
		return err
	}
	if err := s.runRestoreTool(ctx, file); err != nil {
		return err
	}
	if err := os.Remove(file); err != nil {
		return err
	}
	if err := s.timeStart(ctx, "start after the restore", 1); err != nil {
		return err
	}
	return s.checkCount(ctx, s.apis[0])
}

func (s *store) saveBackup(ctx context.Context, path string) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	var bytes int64
	err = s.timedWithWriter(ctx, "backup to a file", func() (err error) {
		if bytes, err = s.snapshot(ctx, file); err != nil {
			return err
		}
		return file.Sync()
	})
	if err == nil {
		s.recordSize("backup file", float64(bytes)/mib)
	}
	return err
}

func (s *store) runRestoreTool(ctx context.Context, file string) error {
	c, begin := s.cluster, time.Now()
	command := slices.Concat(c.server.utl, []string{"snapshot", "restore", file}, c.identity(0, 1))
	tool, err := spawn(command, filepath.Join(c.dir, "restore.log"), c.fail)
	if err != nil {
		return err
	}
	defer tool.kill()
	select {
	case <-tool.exited:
	case <-ctx.Done():
	}
	if err := context.Cause(ctx); err != nil {
		return err
	}
	cpu := tool.cmd.ProcessState.UserTime() + tool.cmd.ProcessState.SystemTime()
	s.run.record("restore", figures{elapsed: time.Since(begin).Seconds(), cpuTime: cpu.Seconds(), peakMemory: tool.peak()})
	return nil
}
