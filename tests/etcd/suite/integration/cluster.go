// Package integration replaces go.etcd.io/etcd/integration, so that etcd's client tests run against Axon.
//
// Each member is a process of the program in $SERVER. Clients and peers reach it through relays, which inject the faults.
// The exported names are those that etcd's tests use.
package integration

import (
	"context"
	cryptorand "crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"math/rand"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
	_ "unsafe" // For go:linkname.

	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"go.etcd.io/etcd/pkg/transport"
	"go.etcd.io/etcd/pkg/types"
	"google.golang.org/grpc"
)

const (
	RequestWaitTimeout = 4 * time.Second
	ThroughProxy       = false

	// The tests allow about a second for an election. A much shorter timeout deposes leaders on a busy machine.
	electionTimeoutMin = 300 * time.Millisecond
	electionTimeoutMax = 450 * time.Millisecond
	requestTimeout     = 5 * time.Second
	waitMax            = 30 * time.Second
)

//go:linkname pingIntervalMin google.golang.org/grpc/internal.KeepaliveMinPingTime
var pingIntervalMin time.Duration

// gRPC raises a client's ping interval to 10 s, too long for the test that detects a silent node by pings.
func init() { pingIntervalMin = time.Second }

// The tests report idle HTTP connections as leaks.
var httpClient = http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: waitMax}

// ClusterConfig describes a cluster.
type ClusterConfig struct {
	Size                     int
	SkipCreatingClient       bool
	ClientTLS                *transport.TLSInfo
	ClientMaxCallSendMsgSize int
	ClientMaxCallRecvMsgSize int
	MaxRequestBytes          uint

	// Axon has no such settings. Peers always use TLS, and clients may ping at any rate.
	PeerTLS                     *transport.TLSInfo
	GRPCKeepAliveMinTime        time.Duration
	QuotaBackendBytes           int64
	WatchProgressNotifyInterval time.Duration
}

// ClusterV3 is a running cluster, with a client for each member.
type ClusterV3 struct {
	Members   []*Member
	clients   []*clientv3.Client
	directory string
}

// NewClusterV3 starts a cluster, and waits until all members vote.
func NewClusterV3(t testing.TB, config *ClusterConfig) *ClusterV3 {
	directory, err := os.MkdirTemp("", "cluster")
	check(err)
	c := &ClusterV3{directory: directory}

	var peers []string
	for i := 0; i < config.Size; i++ {
		m := newMember(filepath.Join(directory, fmt.Sprint("node", i)))
		c.Members, peers = append(c.Members, m), append(peers, m.peers.address())
	}
	// Users need a cluster secret.
	secret := filepath.Join(directory, "secret")
	check(os.WriteFile(secret, []byte("5f1c8e0a7b3d49629e4a6c0d2b8f7135"), 0o600))
	args := []string{"--members", strings.Join(peers, ","), "--secret-file", secret, "--password-length-min", "1"}
	if config.MaxRequestBytes != 0 {
		// etcd's limit includes the key and the header of the request.
		limit := config.MaxRequestBytes
		if limit > 20 {
			limit -= 20
		}
		args = append(args, "--value-bytes-max", fmt.Sprint(limit))
	}
	for _, m := range c.Members {
		m.args = append(m.args, args...)
		if tls := config.ClientTLS; tls != nil {
			m.scheme = "https://"
			m.args = append(m.args, "--tls-cert", tls.CertFile, "--tls-key", tls.KeyFile, "--tls-client-ca", tls.TrustedCAFile,
				"--tls-client-auth", "optional", "--insecure")
		}
		m.Restart(t)
	}
	create := exec.Command(os.Getenv("SERVER"), "create-cluster", "--members", strings.Join(peers, ","), "--secret-file", secret, "--wait", "1m")
	create.Env = []string{}
	create.Stderr = os.Stderr
	check(create.Run())
	for _, m := range c.Members {
		m.WaitOK(t)
		if config.SkipCreatingClient {
			continue
		}
		client, err := clientv3.New(clientv3.Config{
			Endpoints:          []string{m.GRPCAddr()},
			DialTimeout:        5 * time.Second, // Lease tests depend on it: it also limits the wait for the first keep-alive.
			DialOptions:        []grpc.DialOption{grpc.WithBlock()},
			MaxCallSendMsgSize: config.ClientMaxCallSendMsgSize,
			MaxCallRecvMsgSize: config.ClientMaxCallRecvMsgSize,
		})
		check(err)
		c.clients = append(c.clients, client)
	}
	return c
}

func (c *ClusterV3) Client(i int) *clientv3.Client { return c.clients[i] }
func (c *ClusterV3) RandClient() *clientv3.Client  { return c.clients[rand.Intn(len(c.clients))] }

// TakeClient leaves it to the test to close a client.
func (c *ClusterV3) TakeClient(i int) { c.clients[i] = nil }

// Terminate closes the clients and ends the members.
func (c *ClusterV3) Terminate(t testing.TB) {
	for _, client := range c.clients {
		if client != nil {
			client.Close()
		}
	}
	for _, m := range c.Members {
		m.Terminate(t)
	}
	check(os.RemoveAll(c.directory))
}

// WaitLeader waits until the running members agree that one of them leads, and returns its index.
func (c *ClusterV3) WaitLeader(t testing.TB) (index int) {
	wait("a leader", func() bool {
		leaders := map[uint64]bool{}
		index = -1
		for i, m := range c.Members {
			if m.process != nil {
				id, leader := m.status()
				leaders[leader] = true
				if id == leader {
					index = i
				}
			}
		}
		return index >= 0 && len(leaders) == 1
	})
	return index
}

// WaitClientV3 waits until a client can read.
func WaitClientV3(t testing.TB, kv clientv3.KV) {
	ctx, cancel := context.WithTimeout(context.Background(), waitMax)
	defer cancel()
	wait("a read", func() bool {
		_, err := kv.Get(ctx, "/")
		return err == nil
	})
}

// ServerConfig holds the settings of a member that the tests read.
type ServerConfig struct {
	DataDir       string
	PeerURLs      types.URLs
	ElectionTicks int // In units of 10 ms.
}

func (ServerConfig) ReqTimeout() time.Duration { return requestTimeout }

// Member is a node, running or not.
type Member struct {
	ServerConfig
	scheme         string
	args           []string
	clients, peers *relay
	process        *exec.Cmd
}

func newMember(directory string) *Member {
	// Each node has its own loopback address and fixed ports: an ephemeral port could be taken while the node is down.
	var random [3]byte
	_, err := cryptorand.Read(random[:])
	check(err)
	host := fmt.Sprintf("127.%d.%d.%d", 1+random[0]%254, random[1], random[2])
	m := &Member{clients: newRelay(host + ":23790"), peers: newRelay(host + ":23791")}
	m.ServerConfig = ServerConfig{
		DataDir:       directory,
		PeerURLs:      types.MustNewURLs([]string{"http://" + m.peers.address()}),
		ElectionTicks: int(electionTimeoutMax / (10 * time.Millisecond)),
	}
	m.args = []string{
		"run", "--name", filepath.Base(directory), "--data-dir", directory,
		"--listen", m.clients.target, "--advertise", m.clients.address(),
		"--peer-listen", m.peers.target, "--peer-advertise", m.peers.address(),
		"--election-timeout-min", electionTimeoutMin.String(), "--election-timeout-max", electionTimeoutMax.String(),
		"--request-timeout", requestTimeout.String(),
	}
	return m
}

// Restart starts the process, and waits until it serves. It does not wait for a leader: there may be no quorum.
func (m *Member) Restart(t testing.TB) error {
	m.Stop(t)
	process := exec.Command(os.Getenv("SERVER"), m.args...)
	process.Env = []string{} // AXON_ variables would change the settings.
	process.Stderr = os.Stderr
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(process.Start())
	m.process = process
	m.waitFor("/livez")
	return nil
}

// Stop kills the process. etcd's harness does not shut down gracefully either.
func (m *Member) Stop(testing.TB) {
	if m.process != nil {
		m.process.Process.Kill()
		m.process.Wait()
		m.process = nil
	}
}

// Terminate stops the member for good.
func (m *Member) Terminate(t testing.TB) {
	m.Stop(t)
	m.clients.close()
	m.peers.close()
}

// InjectPartition discards all traffic between the member and the others, which must be all of its peers.
func (m *Member) InjectPartition(t testing.TB, others ...*Member) {
	m.peers.silence(all)
	for _, other := range others {
		other.peers.silence(openedBy(m.process.Process.Pid))
	}
}

func (m *Member) GRPCAddr() string    { return m.scheme + m.clients.address() }
func (m *Member) WaitOK(t testing.TB) { m.waitFor("/readyz") }
func (m *Member) DropConnections()    { m.clients.reset() }
func (m *Member) PauseConnections()   { m.clients.pause() }
func (m *Member) UnpauseConnections() { m.clients.unpause() }
func (m *Member) Blackhole()          { m.clients.silence(all) }
func (m *Member) Unblackhole()        { m.clients.reset() }

func (m *Member) ID() types.ID {
	id, _ := m.status()
	return types.ID(id)
}

// Metric returns Axon's counterpart of one of etcd's metrics.
func (m *Member) Metric(name string) (string, error) {
	counterpart := map[string]string{"etcd_debugging_mvcc_watcher_total": "axon_watchers"}[name]
	metrics, err := m.request("GET", "/metrics", "")
	for _, line := range strings.Split(string(metrics), "\n") {
		if key, value, ok := strings.Cut(line, " "); ok && key == counterpart {
			return value, nil
		}
	}
	return "", fmt.Errorf("no counterpart of %s: %v", name, err)
}

// status returns the ids of the member and of its leader, or 0 without one.
func (m *Member) status() (id, leader uint64) {
	var status struct {
		Header struct {
			ID uint64 `json:"member_id,string"`
		}
		Leader uint64 `json:",string"`
	}
	body, err := m.request("POST", "/v3/maintenance/status", "{}")
	check(err)
	check(json.Unmarshal(body, &status))
	return status.Header.ID, status.Leader
}

// request bypasses the relay and its faults.
func (m *Member) request(method, path, body string) ([]byte, error) {
	request, _ := http.NewRequest(method, "http://"+m.clients.target+path, strings.NewReader(body))
	response, err := httpClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", path, response.Status)
	}
	return io.ReadAll(response.Body)
}

func (m *Member) waitFor(path string) {
	wait(path+" of "+filepath.Base(m.DataDir), func() bool {
		_, err := m.request("GET", path, "")
		return err == nil
	})
}

func wait(what string, done func() bool) {
	for deadline := time.Now().Add(waitMax); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			panic("timed out waiting for " + what)
		}
	}
}

// check panics instead of failing the test, because some tests pass a nil testing.TB.
func check(err error) {
	if err != nil {
		panic(err)
	}
}

// Only skipped tests call these methods. They exist so that the tests compile.

func (*ClusterV3) AddAndLaunchLearnerMember(testing.TB)     { panic("unsupported") }
func (*ClusterV3) GetLearnerMembers() ([]*pb.Member, error) { panic("unsupported") }
func (*ClusterV3) MustNewMember(testing.TB, *clientv3.MemberAddResponse) *Member {
	panic("unsupported")
}
func (*Member) Launch() error                { panic("unsupported") }
func (*Member) ReadyNotify() <-chan struct{} { panic("unsupported") }
func (*Member) StopNotify() <-chan struct{}  { panic("unsupported") }
