package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io/fs"
	"log"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	bootstrapTimeout = time.Minute
	loginTimeout     = 10 * time.Second
	probeTimeout     = 100 * time.Millisecond
	pollInterval     = 10 * time.Millisecond
)

// A cluster owns members on loopback, their temporary directory, and the connections to them.
type cluster struct {
	server  server
	port    int
	dir     string
	flags   []string    // of the load; the server's own come after them
	tls     *tls.Config // nil without TLS
	fail    func(error) // ends the run
	members map[int]*process
	clients []*clientv3.Client
	disks   map[int]*disk // nil unless syncs are to be delayed
	network *network      // nil unless a link is to be cut

	rootPassword  string // empty unless auth is enabled
	separateWAL   bool   // the WAL is outside the data directory
	isLikeKubeadm bool   // peers use TLS too, and the third port is for probes

	barrier      barrier       // nil unless another build runs at the same time
	quietTimeout time.Duration // the limit for one wait for quiet
	idleRate     float64       // the members' CPU seconds a second when they were last quiet
}

func newCluster(s server, port int, fail func(error)) (*cluster, error) {
	dir, err := os.MkdirTemp("", "kontiki-bench-")
	return &cluster{server: s, port: port, dir: dir, fail: fail, members: map[int]*process{}}, err
}

func (c *cluster) destroy() {
	c.removeAll()
	if err := os.RemoveAll(c.dir); err != nil {
		log.Print("bench: ", err)
	}
	// The next run does not pay for this one's writeback.
	syscall.Sync()
}

func memberName(i int) string              { return fmt.Sprint("m", i) }
func (c *cluster) dataDir(i int) string    { return filepath.Join(c.dir, memberName(i)) }
func (c *cluster) logPath(i int) string    { return c.dataDir(i) + ".log" }
func (c *cluster) clientAddr(i int) string { return fmt.Sprint("127.0.0.1:", c.port+3*i) }
func (c *cluster) peerAddr(i int) string   { return fmt.Sprint("127.0.0.1:", c.port+3*i+1) }
func (c *cluster) httpAddr(i int) string   { return fmt.Sprint("127.0.0.1:", c.port+3*i+2) }

// peerURL is the advertised URL. A relay takes the port that only TLS needs otherwise.
func (c *cluster) peerURL(i int) string {
	if c.network != nil {
		return "http://" + c.httpAddr(i)
	}
	return c.listenPeerURL(i)
}

func (c *cluster) listenPeerURL(i int) string {
	if c.isLikeKubeadm {
		return "https://" + c.peerAddr(i)
	}
	return "http://" + c.peerAddr(i)
}

func (c *cluster) clientURL(i int) string {
	if c.tls != nil {
		return "https://" + c.clientAddr(i)
	}
	return "http://" + c.clientAddr(i)
}

// identity has the flags that a server and a restore share, for member i of `size`.
func (c *cluster) identity(i, size int) []string {
	var peers []string
	for peer := range size {
		peers = append(peers, memberName(peer)+"="+c.peerURL(peer))
	}
	return []string{"--name", memberName(i), "--data-dir", c.dataDir(i),
		"--initial-advertise-peer-urls", c.peerURL(i), "--initial-cluster", strings.Join(peers, ",")}
}

// bootstrap starts a new cluster, and waits until each member serves linearizable reads.
func (c *cluster) bootstrap(ctx context.Context, size int) error {
	ctx, cancel := context.WithTimeoutCause(ctx, bootstrapTimeout, fmt.Errorf("not ready after %v", bootstrapTimeout))
	defer cancel()
	for i := range size {
		if err := c.start(i, size, "new"); err != nil {
			return err
		}
	}
	for i := range size {
		if err := c.await(ctx, i, 0); err != nil {
			return err
		}
	}
	return nil
}

// checkPorts fails if a port of member i is in use. If another server had it, the load would go to that server.
func (c *cluster) checkPorts(i int) error {
	for _, addr := range []string{c.clientAddr(i), c.peerAddr(i), c.httpAddr(i)} {
		listener, err := net.Listen("tcp", addr)
		if err != nil {
			return err
		}
		listener.Close()
	}
	return nil
}

func (c *cluster) start(i, size int, state string) error {
	if err := c.checkPorts(i); err != nil {
		return fmt.Errorf("%w; choose other ports with -port", err)
	}
	command := slices.Concat(c.server.command, c.identity(i, size), []string{
		"--listen-client-urls", c.clientURL(i), "--advertise-client-urls", c.clientURL(i),
		"--listen-peer-urls", c.listenPeerURL(i), "--initial-cluster-state", state, "--log-level", "error",
	}, c.flags, c.server.flags)
	if c.isLikeKubeadm {
		command = append(command, "--listen-metrics-urls", "http://"+c.httpAddr(i))
	} else if c.tls != nil {
		// As etcd recommends: on a TLS port that it shares with HTTP, it serves gRPC much more slowly.
		command = append(command, "--listen-client-http-urls", "https://"+c.httpAddr(i))
	}
	if c.separateWAL {
		command = append(command, "--wal-dir", c.dataDir(i)+".wal")
	}
	launch := spawn
	if c.disks != nil {
		c.disks[i] = &disk{repaired: make(chan struct{})}
		launch = c.disks[i].spawn
	}
	p, err := launch(command, c.logPath(i), c.fail)
	if err != nil {
		return err
	}
	c.members[i] = p
	if c.network != nil {
		return c.network.add(i, p.cmd.Process.Pid, c.httpAddr(i), c.peerAddr(i))
	}
	return nil
}

// kill ends a member with SIGKILL, and keeps its data.
func (c *cluster) kill(i int) {
	c.members[i].kill()
	delete(c.members, i)
}

// remove kills a member and deletes its data.
func (c *cluster) remove(i int) {
	c.kill(i)
	if err := os.RemoveAll(c.dataDir(i)); err != nil {
		c.fail(err)
	}
}

func (c *cluster) closeClients() {
	for _, client := range c.clients {
		client.Close()
	}
	c.clients = nil
}

func (c *cluster) removeAll() {
	c.closeClients()
	for i := range c.members {
		c.remove(i)
	}
}

func (c *cluster) dial(i int) (*clientv3.Client, error) {
	config := clientv3.Config{Endpoints: []string{c.clientURL(i)}, TLS: c.tls, Logger: zap.NewNop()}
	if c.rootPassword != "" {
		config.Username = "root"
		config.Password = c.rootPassword
		config.DialTimeout = loginTimeout
	}
	return clientv3.New(config)
}

// connect returns a client with a connection of its own to member i.
func (c *cluster) connect(i int) (*clientv3.Client, error) {
	client, err := c.dial(i)
	if err == nil {
		c.clients = append(c.clients, client)
	}
	return client, err
}

// connectMany spreads n connections evenly over the members.
func (c *cluster) connectMany(n int) (clients []*clientv3.Client, err error) {
	clients = make([]*clientv3.Client, n)
	for i := 0; i < n && err == nil; i++ {
		clients[i], err = c.connect(i % len(c.members))
	}
	return clients, err
}

// await waits until member i serves a read at `revision` or later.
func (c *cluster) await(ctx context.Context, i int, revision int64, options ...clientv3.OpOption) error {
	for !c.serves(ctx, i, revision, options) {
		if err := sleep(ctx, pollInterval); err != nil {
			return fmt.Errorf("waiting for member %s: %w", memberName(i), err)
		}
	}
	return nil
}

// serves uses a new connection, so that gRPC's backoff is no part of a measured time.
func (c *cluster) serves(ctx context.Context, i int, revision int64, options []clientv3.OpOption) bool {
	socket, err := net.DialTimeout("tcp", c.clientAddr(i), probeTimeout)
	if err != nil {
		return false
	}
	socket.Close()
	client, err := c.dial(i)
	if err != nil {
		return false
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	response, err := client.Get(ctx, "probe", options...)
	return err == nil && response.Header.Revision >= revision
}

func (c *cluster) sum(figure func(*process) float64) (total float64) {
	for _, p := range c.members {
		total += figure(p)
	}
	return total
}

// diskUsage returns the MiB that the cluster's files occupy. It skips files that a member deletes meanwhile.
func (c *cluster) diskUsage() (total float64) {
	filepath.Walk(c.dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			total += float64(info.Sys().(*syscall.Stat_t).Blocks) * 512 / mib
		}
		return nil
	})
	return total
}

// awaitLeader waits until all members follow one leader. It returns their ids, and the index of the leader.
func (c *cluster) awaitLeader(ctx context.Context) (ids []uint64, leader int, err error) {
	err = poll(ctx, "a common leader", bootstrapTimeout, func(ctx context.Context) bool {
		var rolesErr error
		ids, leader, rolesErr = c.roles(ctx)
		return rolesErr == nil
	})
	return ids, leader, err
}
