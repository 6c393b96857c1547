// Package embed replaces etcd's package of that name, so that Kubernetes's tests run against Axon.
//
// A server is a process of the program in $SERVER, and the only member of its cluster. The exported
// names are those that Kubernetes's tests use.
package embed

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// Config describes a server.
type Config struct {
	Name             string
	Dir              string
	ListenClientUrls []url.URL
	ListenPeerUrls   []url.URL
	ClientTLSInfo    transport.TLSInfo

	// These are ignored. The node advertises the addresses that it listens on, always syncs, logs to
	// standard error, and sends progress notifications every 10 s.
	AdvertiseClientUrls         []url.URL
	AdvertisePeerUrls           []url.URL
	InitialCluster              string
	UnsafeNoFsync               bool
	ZapLoggerBuilder            any
	WatchProgressNotifyInterval time.Duration
}

func NewConfig() *Config                             { return &Config{Name: "default"} }
func NewZapLoggerBuilder(any) any                    { return nil }
func (*Config) InitialClusterFromName(string) string { return "" }

// Etcd is a node that has been started.
type Etcd struct {
	// etcd spreads the methods over three types: Etcd, its Server, and the server's Cluster.
	Server *Etcd

	process  *os.Process
	url      string
	stopping atomic.Bool
	ready    chan struct{}
	exited   chan struct{}
	failure  chan error
}

// StartEtcd starts a node. It does not wait until the node is ready.
func StartEtcd(config *Config) (*Etcd, error) {
	clients := "127.0.0.1:" + config.ListenClientUrls[0].Port()
	peers := "127.0.0.1:" + config.ListenPeerUrls[0].Port()

	command := exec.Command(os.Getenv("SERVER"), "run", "--name", config.Name, "--data-dir", config.Dir,
		"--listen", clients, "--peer-listen", peers, "--members", peers, "--log", "error")
	command.Env = []string{} // AXON_ variables would change the settings.
	command.Stderr = os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := command.Start(); err != nil {
		return nil, err
	}

	create := exec.Command(os.Getenv("SERVER"), "create-cluster", "--members", peers, "--wait", "1m", "--if-not-exists")
	create.Env = command.Env
	create.Stderr = os.Stderr
	if err := create.Run(); err != nil {
		return nil, err
	}

	node := &Etcd{
		process: command.Process,
		url:     "http://" + clients,
		ready:   make(chan struct{}),
		exited:  make(chan struct{}),
		failure: make(chan error, 1),
	}
	node.Server = node
	go node.waitUntilReady()
	go node.waitUntilExited(command)
	return node, nil
}

func (node *Etcd) Cluster() *Etcd               { return node }
func (node *Etcd) ClientURLs() []string         { return []string{node.url} }
func (node *Etcd) ReadyNotify() <-chan struct{} { return node.ready }
func (node *Etcd) Stop()                        { node.Close() }

// Err yields an error if the node exits by itself, and is closed once the node has exited.
func (node *Etcd) Err() <-chan error { return node.failure }

// Close kills the node, and waits until it has exited.
func (node *Etcd) Close() {
	node.stopping.Store(true)
	node.process.Kill()
	<-node.exited
}

// The caller of ReadyNotify has a deadline, and stops the node after it.
func (node *Etcd) waitUntilReady() {
	for !node.stopping.Load() {
		if response, err := http.Get(node.url + "/readyz"); err == nil {
			response.Body.Close()
			if response.StatusCode == http.StatusOK {
				close(node.ready)
				return
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (node *Etcd) waitUntilExited(command *exec.Cmd) {
	command.Wait()
	if !node.stopping.Load() {
		node.failure <- fmt.Errorf("the node has exited: %v", command.ProcessState)
	}

	close(node.failure)
	close(node.exited)
}
