package main

import (
	"context"
	"errors"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A watcher follows a prefix in which each revision writes one key, and checks that no event is missing.
type watcher struct {
	responses clientv3.WatchChan
	next      int64 // revision
}

// watch returns when the server has created the watch. With revision 0, it begins after the current revision.
func watch(ctx context.Context, client *clientv3.Client, prefix string, revision int64, options ...clientv3.OpOption) (*watcher, error) {
	options = append(options, clientv3.WithPrefix(), clientv3.WithRev(revision), clientv3.WithCreatedNotify())
	w := &watcher{responses: client.Watch(ctx, prefix, options...), next: revision}
	created, err := w.response()
	if err == nil && revision == 0 {
		w.next = created.Header.Revision + 1
	}
	return w, err
}

func (w *watcher) response() (clientv3.WatchResponse, error) {
	response, open := <-w.responses
	if !open {
		return response, errors.New("the watch was closed")
	}
	return response, response.Err()
}

func (w *watcher) receive() ([]*clientv3.Event, error) {
	response, err := w.response()
	for _, event := range response.Events {
		if event.Kv.ModRevision != w.next {
			return nil, fmt.Errorf("a watcher got revision %d, not %d", event.Kv.ModRevision, w.next)
		}
		w.next++
	}
	return response.Events, err
}
