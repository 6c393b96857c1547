// Uses etcd's Go client and its package `concurrency` while the leader of the cluster is killed.
// Then it enables authentication, and connects as an ordinary user.
//
// usage: client ENDPOINT...
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	// Seconds that a lease lives without its client.
	ttl = 5
	// The longest wait for anything.
	patience = time.Minute
	workers  = 4
	password = "long enough"
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func require(condition bool, format string, values ...interface{}) {
	if !condition {
		log.Panicf(format, values...)
	}
}

// Repeats a call while the cluster changes its leader.
func eventually(ctx context.Context, call func() error) {
	for {
		err := call()
		if err == nil {
			return
		}
		require(ctx.Err() == nil, "not in time: %v", err)
		time.Sleep(100 * time.Millisecond)
	}
}

func session(client *clientv3.Client, ttl int) *concurrency.Session {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(ttl))
	check(err)
	return session
}

// Increments a counter in transactions until `stop` is closed. Returns how many increments succeeded, and how many
// failed, of which some may have been applied.
func increment(client *clientv3.Client, stop chan struct{}) (succeeded, failed int64) {
	var group sync.WaitGroup
	for worker := 0; worker < workers; worker++ {
		group.Add(1)
		go func() {
			defer group.Done()
			for {
				select {
				case <-stop:
					return
				default:
				}
				_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
					count, _ := strconv.Atoi(stm.Get("counter"))
					stm.Put("counter", strconv.Itoa(count+1))
					return nil
				})
				if err == nil {
					atomic.AddInt64(&succeeded, 1)
				} else {
					atomic.AddInt64(&failed, 1)
				}
			}
		}()
	}
	group.Wait()
	return succeeded, failed
}

// Returns the client URLs of a node that is running.
func runningNode(ctx context.Context, client *clientv3.Client) []string {
	members, err := client.MemberList(ctx)
	check(err)

	for _, member := range members.Members {
		if member.ID == members.Header.MemberId {
			return member.ClientURLs
		}
	}
	log.Panicf("the node that answers is not a member: %v", members)
	return nil
}

// Enables authentication, with the user `root` and the user `guest`, who has no role.
func enableAuthentication(ctx context.Context, client *clientv3.Client) {
	for _, user := range []string{"root", "guest"} {
		_, err := client.UserAdd(ctx, user, password)
		check(err)
	}

	_, err := client.RoleAdd(ctx, "root")
	check(err)
	_, err = client.UserGrantRole(ctx, "root", "root")
	check(err)
	_, err = client.AuthEnable(ctx)
	check(err)
}

// With `RejectOldCluster`, the client asks each endpoint for its status, and checks the version in it.
// That must work for a user without permissions.
func checkVersionAsGuest(ctx context.Context, endpoints []string) {
	guest, err := clientv3.New(clientv3.Config{
		Endpoints:        endpoints,
		DialTimeout:      patience,
		Username:         "guest",
		Password:         password,
		RejectOldCluster: true,
	})
	check(err)
	defer guest.Close()

	_, err = guest.Get(ctx, "counter")
	require(errors.Is(err, rpctypes.ErrPermissionDenied), "a read without permission returns %v", err)
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:], DialTimeout: patience})
	check(err)
	defer client.Close()

	holder := session(client, ttl)
	mutex := concurrency.NewMutex(holder, "mutex")
	check(mutex.Lock(ctx))
	next := concurrency.NewMutex(session(client, 2*int(patience.Seconds())), "mutex")
	locked := make(chan error, 1)
	go func() { locked <- next.Lock(ctx) }()

	election := concurrency.NewElection(holder, "election")
	check(election.Campaign(ctx, "before"))
	leaders := election.Observe(ctx)
	first := <-leaders
	require(string(first.Kvs[0].Value) == "before", "the leader is %v", first.Kvs)

	changes := client.Watch(ctx, "counter", clientv3.WithRev(1))
	stop, counted := make(chan struct{}), make(chan [2]int64)
	go func() {
		succeeded, failed := increment(client, stop)
		counted <- [2]int64{succeeded, failed}
	}()

	fmt.Println("kill the leader")
	_, err = bufio.NewReader(os.Stdin).ReadString('\n')
	check(err)

	eventually(ctx, func() error { return election.Proclaim(ctx, "after") })
	for leader := range leaders {
		if string(leader.Kvs[0].Value) == "after" {
			break
		}
	}
	// Longer than the lease would live without its client.
	time.Sleep((ttl + 1) * time.Second)
	close(stop)
	counts := <-counted
	succeeded, failed := counts[0], counts[1]

	var total int64
	eventually(ctx, func() error {
		found, err := client.Get(ctx, "counter")
		if err == nil {
			total, err = strconv.ParseInt(string(found.Kvs[0].Value), 10, 64)
		}
		return err
	})
	require(succeeded > 0 && succeeded <= total && total <= succeeded+failed,
		"%d increments succeeded, %d failed, and the counter is %d", succeeded, failed, total)
	for seen := int64(0); seen < total; {
		response, running := <-changes
		require(running, "the watch ended at %d", seen)
		check(response.Err())
		for _, event := range response.Events {
			seen++
			require(string(event.Kv.Value) == strconv.FormatInt(seen, 10), "%s follows %d", event.Kv.Value, seen-1)
		}
	}

	// The mutex was never lost. Without its client it is, and the next in line gets it.
	select {
	case <-holder.Done():
		log.Panic("the session has ended")
	case err := <-locked:
		log.Panicf("the mutex has two owners: %v", err)
	default:
	}
	eventually(ctx, func() error {
		owner, err := client.Txn(ctx).If(mutex.IsOwner()).Commit()
		require(err != nil || owner.Succeeded, "the mutex is lost")
		return err
	})
	holder.Orphan()
	orphaned := time.Now()
	check(<-locked)
	fmt.Printf("%d increments, %d unclear; the next in line has the mutex after %.1f s of at most %d\n",
		succeeded, failed, time.Since(orphaned).Seconds(), ttl)
	require(time.Since(orphaned) < 2*ttl*time.Second, "the mutex is released too late")
	eventually(ctx, func() error { return next.Unlock(ctx) })

	// The check of the version would wait for the node that was killed.
	endpoints := runningNode(ctx, client)
	enableAuthentication(ctx, client)
	checkVersionAsGuest(ctx, endpoints)
}
