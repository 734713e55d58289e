package migration

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// prefix is all that the user "app" may touch.
	prefix = "app/"
	// leaseTTL is far shorter than the test, and long enough for a member to stop and another to be elected.
	leaseTTL = 20
)

var ports = regexp.MustCompile(`:\d+`)

// A load is the clients of an application, and what they have been told.
type load struct {
	mu sync.Mutex
	// acknowledged has the revision of each put that succeeded. No key is put twice.
	acknowledged map[string]int64
	// errors counts failed requests by their texts. A put that failed may have happened.
	errors map[string]int
	// events has what each watch has seen.
	events map[string][]*clientv3.Event
	// broken lists the watches and keep-alives that have ended.
	broken []string
}

func newLoad() *load {
	return &load{acknowledged: map[string]int64{}, errors: map[string]int{}, events: map[string][]*clientv3.Event{}}
}

func (l *load) locked(use func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	use()
}

func (l *load) writes() (count int) {
	l.locked(func() { count = len(l.acknowledged) })
	return count
}

func valueOf(key string) string { return strings.Repeat(key, 8) }

// write puts one new key after another until stop is done.
func (l *load) write(stop context.Context, client *clientv3.Client, name string) {
	for n := 0; stop.Err() == nil; n++ {
		key := fmt.Sprintf("%s%s/%06d", prefix, name, n)
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		response, err := client.Put(ctx, key, valueOf(key))
		cancel()
		l.locked(func() {
			if err == nil {
				l.acknowledged[key] = response.Header.Revision
			} else {
				l.errors[ports.ReplaceAllString(err.Error(), "")]++
			}
		})
		time.Sleep(60 * time.Millisecond)
	}
}

// loginFailed tells the errors at which the client gives up resuming a watch, with etcd alone, too: a restarted member
// has forgotten its simple token, or the login for the new stream meets an election.
func loginFailed(err error) bool {
	causes := []error{rpctypes.ErrInvalidAuthToken, rpctypes.ErrLeaderChanged, rpctypes.ErrTimeout}
	return err != nil && slices.ContainsFunc(causes, func(cause error) bool { return strings.Contains(err.Error(), cause.Error()) })
}

// watch records one watch, which the client resumes by itself when its member goes away. Only if its login fails does
// the application watch anew, from the next revision.
func (l *load) watch(ctx context.Context, client *clientv3.Client, name string) {
	for next := int64(1); ; time.Sleep(100 * time.Millisecond) {
		var err error
		watcher := clientv3.NewWatcher(client)
		for response := range watcher.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(next)) {
			err = response.Err()
			for _, event := range response.Events {
				next = event.Kv.ModRevision + 1
			}
			l.locked(func() { l.events[name] = append(l.events[name], response.Events...) })
		}
		_ = watcher.Close()
		if ctx.Err() != nil {
			return
		}
		if !loginFailed(err) {
			l.locked(func() { l.broken = append(l.broken, fmt.Sprintf("%s has ended: %v", name, err)) })
			return
		}
		l.locked(func() { l.errors["watch: "+err.Error()]++ })
	}
}

// keepAlive renews a lease. The client gives up when it has had no renewal for the lease's TTL.
func (l *load) keepAlive(ctx context.Context, client *clientv3.Client, name string, lease clientv3.LeaseID) {
	renewals, err := client.KeepAlive(ctx, lease)
	if err == nil {
		for range renewals {
		}
	}
	if ctx.Err() == nil {
		l.locked(func() { l.broken = append(l.broken, fmt.Sprintf("%s has ended: %v", name, err)) })
	}
}
