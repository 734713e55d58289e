package migration

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// patience is how long anything may take on a busy machine.
const patience = 2 * time.Minute

type member struct {
	name, dataDir, clientURL, peerURL string
	process                           *exec.Cmd
	exited                            chan struct{}
}

// A cluster is three members on loopback. Clients and peers need certificates of its CA.
type cluster struct {
	t       *testing.T
	dir     string
	members []*member
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t, dir: t.TempDir()}
	writeCertificates(t, c.dir)
	for i := range 3 {
		name := fmt.Sprint("m", i+1)
		c.members = append(c.members, &member{
			name: name, dataDir: filepath.Join(c.dir, name), clientURL: freeURL(t), peerURL: freeURL(t),
		})
	}
	t.Cleanup(func() {
		for _, m := range c.members {
			if m.process != nil {
				c.stop(m, syscall.SIGKILL)
			}
			if t.Failed() {
				t.Logf("the end of the log of %s:\n%s", m.name, tail(m.dataDir+".log", 20))
			}
		}
	})
	return c
}

// nextPort is below the range of ephemeral ports, so that no connection takes the port of a member that is down.
// It is above the ports of tests/support, because the Rust tests run at the same time.
var nextPort = 30_000 + os.Getpid()%200*10

func freeURL(t *testing.T) string {
	for range 100 {
		nextPort++
		if listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", nextPort)); err == nil {
			require.NoError(t, listener.Close())
			return "https://" + listener.Addr().String()
		}
	}
	t.Fatal("no free port")
	return ""
}

func tail(path string, count int) string {
	text, _ := os.ReadFile(path)
	lines := strings.Split(string(text), "\n")
	return strings.Join(lines[max(0, len(lines)-count):], "\n")
}

func (c *cluster) file(name string) string { return filepath.Join(c.dir, name) }

// command runs a program with the member's flags, which are the same for etcd and for Kontiki.
func (c *cluster) command(program string, m *member, more ...string) *exec.Cmd {
	var initial []string
	for _, m := range c.members {
		initial = append(initial, m.name+"="+m.peerURL)
	}
	flags := []string{
		"--name", m.name, "--data-dir", m.dataDir, "--initial-cluster", strings.Join(initial, ","),
		"--listen-client-urls", m.clientURL, "--advertise-client-urls", m.clientURL,
		"--listen-peer-urls", m.peerURL, "--initial-advertise-peer-urls", m.peerURL,
		"--cert-file", c.file("member.pem"), "--key-file", c.file("member.key"),
		"--trusted-ca-file", c.file("ca.pem"), "--client-cert-auth",
		"--peer-cert-file", c.file("member.pem"), "--peer-key-file", c.file("member.key"),
		"--peer-trusted-ca-file", c.file("ca.pem"), "--peer-client-cert-auth",
		"--snapshot-count", "500", "--bcrypt-cost", "4",
	}
	cmd := exec.Command(program, append(flags, more...)...)
	cmd.Env = []string{}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (c *cluster) start(program string, m *member, more ...string) {
	log, err := os.OpenFile(m.dataDir+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(c.t, err)
	defer log.Close()
	process, exited := c.command(program, m, more...), make(chan struct{})
	process.Stdout, process.Stderr = log, log
	require.NoError(c.t, process.Start())
	m.process, m.exited = process, exited
	go func() {
		_ = process.Wait()
		close(exited)
	}()
}

func (c *cluster) stop(m *member, signal syscall.Signal) {
	_ = m.process.Process.Signal(signal)
	select {
	case <-m.exited:
	case <-time.After(patience):
		c.t.Fatalf("%s does not stop", m.name)
	}
	m.process = nil
}

// until repeats try until it succeeds. Each try has a few seconds. No member may exit meanwhile.
func (c *cluster) until(what string, try func(context.Context) error) {
	c.t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(50 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
		err := try(ctx)
		cancel()
		if err == nil {
			return
		}
		for _, m := range c.members {
			select {
			case <-m.exited:
				require.Nil(c.t, m.process, "%s has exited", m.name)
			default:
			}
		}
		require.True(c.t, time.Now().Before(end), "%s: %v", what, err)
	}
}

// client connects to some members, as a user if one is named. Its certificate names no user.
func (c *cluster) client(user string, members ...*member) (client *clientv3.Client) {
	info := transport.TLSInfo{CertFile: c.file("client.pem"), KeyFile: c.file("client.key"), TrustedCAFile: c.file("ca.pem")}
	tls, err := info.ClientConfig()
	require.NoError(c.t, err)
	config := clientv3.Config{TLS: tls, DialTimeout: 10 * time.Second, Logger: zap.NewNop()}
	if user != "" {
		config.Username, config.Password = user, password(user)
	}
	for _, m := range members {
		config.Endpoints = append(config.Endpoints, m.clientURL)
	}
	c.until("connect", func(context.Context) (err error) {
		client, err = clientv3.New(config)
		return err
	})
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

func password(user string) string { return "password of " + user }
